package httpapi

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
)

const (
	// The transfer of a body may take transferGrace, plus a second for every minBytesPerSecond.
	transferGrace, minBytesPerSecond = 10 * time.Second, 128 << 10
	// maxExchangeTime exceeds the time for the slowest permitted body and the longest operation.
	maxExchangeTime = 15 * time.Minute
	// growthFactor is the factor by which the buffer for a body of unknown length grows.
	growthFactor = 4
)

// readBody returns the body of the request, which may have at most limit bytes.
func (x *requestState) readBody(limit int) (body []byte, err error) {
	if x.r.ContentLength > int64(limit) {
		return nil, tooLarge(limit)
	}
	if size := int(x.r.ContentLength); size >= 0 {
		body, err = x.readUpTo(nil, size)
		if err == nil && len(body) < size {
			err = Invalid("the body ended after %d of %d bytes", len(body), size)
		}
		return body, err
	}
	for size := admission.FreeBytes; len(body) <= limit; size = min(size*growthFactor, limit+1) {
		if body, err = x.readUpTo(body, size); err != nil || len(body) < size {
			return body, err
		}
	}
	return nil, tooLarge(limit)
}

// readUpTo reserves size bytes, and then extends body to that size or to the end of the request.
func (x *requestState) readUpTo(body []byte, size int) ([]byte, error) {
	if size == 0 {
		return nil, nil
	}
	if err := x.reserve(size, len(body)); err != nil {
		return nil, err
	}
	defer x.watchTransfer(size-len(body), http.NewResponseController(x.w).SetReadDeadline)()
	body = append(make([]byte, 0, size), body...)
	// io.ReadFull would report the end of a complete body and that of a truncated one alike.
	for len(body) < size {
		n, err := x.r.Body.Read(body[len(body):size])
		body = body[:len(body)+n]
		switch {
		case err == io.EOF:
			return body, nil
		case os.IsTimeout(err):
			return nil, Refusal(http.StatusRequestTimeout, api.ReasonTimeout, fmt.Sprintf("the body is too slow: only %d bytes have arrived", len(body)))
		case err != nil:
			return nil, Invalid("read the body after %d bytes: %s", len(body), err)
		}
	}
	return body, nil
}

// reserve waits until the request's reservation covers size bytes. pinned bytes are already in use.
func (x *requestState) reserve(size, pinned int) error {
	ctx, cancel := context.WithTimeout(x.r.Context(), x.timeout)
	defer cancel()
	return x.memory.Grow(ctx, size, pinned)
}

func tooLarge(limit int) error {
	return Refusal(http.StatusRequestEntityTooLarge, api.ReasonTooLarge, fmt.Sprintf("the body exceeds the limit of %d bytes", limit))
}

// watchTransfer limits the time for which a slow client can hold memory. The deadline always
// applies. A watchdog disconnects the client earlier if other requests are short of memory.
func (x *requestState) watchTransfer(size int, setDeadline func(time.Time) error) (stop func()) {
	_ = setDeadline(time.Now().Add(transferGrace + time.Duration(size/minBytesPerSecond)*time.Second)) // the transfer reports a closed connection
	if x.memory.Bytes() == 0 {
		return func() {}
	}
	watchdog := x.Memory.Watchdog(admission.RemoteAddr(x.r), func() {
		x.Logger.Warn("disconnecting a slow client whose messages hold up other requests", "from", x.r.RemoteAddr)
	})
	watchdog.Start(size)
	return watchdog.Stop
}

// send sends a response. The request's reservation already covers the data from which body was
// made, and grows if body is larger.
func (x *requestState) send(status int, contentType string, body []byte) {
	x.memory.Force(len(body))
	defer x.watchTransfer(len(body), http.NewResponseController(x.w).SetWriteDeadline)()
	x.w.Header().Set("Content-Type", contentType)
	x.w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	x.w.WriteHeader(status)
	_, _ = x.w.Write(body) // fails only if the client is gone
}
