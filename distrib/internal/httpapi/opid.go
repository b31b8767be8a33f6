package httpapi

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// operationID identifies a write. It is a version 7 UUID (RFC 9562), which starts with a time in
// milliseconds. A safe retry needs the ID and the time of the first attempt (api.PutRequest.Since),
// and this format lets a client pass both in one header.
type operationID []byte

const operationIDBytes = len(distrib.OpID{})

func newOperationID(now time.Time) operationID {
	id := make(operationID, operationIDBytes)
	binary.BigEndian.PutUint64(id, uint64(distrib.TimestampOf(now)))
	_, _ = rand.Read(id[6:]) // never fails
	return withVersion(id)
}

// withVersion sets the bits that make id a version 7 UUID.
func withVersion(id operationID) operationID {
	id[6], id[8] = id[6]&0x0f|0x70, id[8]&0x3f|0x80
	return id
}

// parseOperationID accepts an ID with or without dashes and quotes.
func parseOperationID(text string) (operationID, error) {
	id, err := hex.DecodeString(strings.ReplaceAll(strings.Trim(text, `"`), "-", ""))
	if err != nil || len(id) != operationIDBytes || id[6]>>4 != 7 {
		return nil, errors.New("want the op_id from an error, or a new version 7 UUID, which contains the time of the first attempt")
	}
	return id, nil
}

// since returns the time in id, in the format of api.PutRequest.Since.
func (id operationID) since() uint64 { return binary.BigEndian.Uint64(id) &^ 0xffff }

// next returns the ID that replaces id after it has lost a race. It has the same time.
func (id operationID) next() operationID {
	sum := sha256.Sum256(id)
	return withVersion(slices.Concat(id[:6], sum[6:operationIDBytes]))
}

// checkTime refuses an ID from the future before the service does, whose error is for gRPC clients.
// carrier is the place of the ID in the request. id may be nil.
func (x *requestState) checkTime(carrier string, id operationID) error {
	if id == nil {
		return nil
	}
	limit := core.MaxEventualSinceAhead.Millis()
	if ahead := int64(id.since()>>16) - x.Now().UnixMilli(); ahead > limit {
		return Invalid("the time in %s is %d ms ahead of the cluster's time, the limit is %d ms: synchronize the client's clock", carrier, ahead, limit)
	}
	return nil
}

// writeID returns the ID for a write. A write with an ID from the client counts as retried, because
// the client does not say which attempt is the first.
func (x *requestState) writeID(given operationID) (id operationID, retried bool) {
	if given != nil {
		return given, true
	}
	return newOperationID(x.Now()), false
}
