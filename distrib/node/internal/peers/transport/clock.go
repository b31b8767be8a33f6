package transport

import (
	"encoding/binary"
	"errors"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// clockReply is the reply to a clock probe, which has no body itself.
//
//	clock reply = wall:8 ‖ earliest:8 ‖ latest:8 ‖ skewed:1
type clockReply core.ClockReply

func (clockReply) size() int { return bodyOverhead }

func (r clockReply) append(dst []byte) []byte {
	for _, t := range [...]int64{r.Wall, r.Earliest, r.Latest} {
		dst = binary.BigEndian.AppendUint64(dst, uint64(t))
	}
	return appendBool(dst, r.Skewed)
}

func decodeClockReply(body []byte) (core.ClockReply, error) {
	d := newDecoder(body)
	r := core.ClockReply{Wall: int64(d.Uint64()), Earliest: int64(d.Uint64()), Latest: int64(d.Uint64()), Skewed: d.bool()}
	return r, d.end("clock reply")
}

// StartClock asks another node for the result of its Node.AnswerClock. The rules for done are those
// of core.AsyncTransport.
func (c *Client) StartClock(deadline time.Time, to uint64, done func(core.ClockReply, error)) {
	c.start(deadline, to, kindClock, emptyBody{}, func(body []byte, err error) {
		if errors.Is(err, core.ErrUnreachable) {
			c.allowReconnect(to)
		}
		if err != nil {
			done(core.ClockReply{}, err)
			return
		}
		done(decodeClockReply(body))
	})
}

// allowReconnect cancels the delay after a failed connection attempt. Probes go to stopped nodes
// all the time, and must not make a client's request fail just after such a node has started.
func (c *Client) allowReconnect(to uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r := c.routes[endpoint{node: to}]; r != nil {
		r.retryAt = time.Time{}
	}
}
