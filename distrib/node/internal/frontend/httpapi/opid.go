package httpapi

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

// operationID identifies a linearizable write, unless it is nil. It is a version 7 UUID (RFC 9562),
// which starts with a time in milliseconds. A safe retry needs the ID and the time of the first
// attempt (api.PutRequest.Since), and this format lets a client pass both in one header.
type operationID []byte

const operationIDBytes = len(distrib.OpID{})

// parseOperationID accepts an ID with or without dashes and quotes.
func parseOperationID(text string) (operationID, error) {
	id, err := hex.DecodeString(strings.ReplaceAll(strings.Trim(text, `"`), "-", ""))
	if err != nil || len(id) != operationIDBytes || id[6]>>4 != 7 {
		return nil, errors.New("want a version 7 UUID, which contains the time of the first attempt")
	}
	return id, nil
}

// since returns the time in id, in the format of api.PutRequest.Since. It returns 0 if id is nil.
func (id operationID) since() uint64 {
	if id == nil {
		return 0
	}
	return max(binary.BigEndian.Uint64(id)&^0xffff, 1)
}

// next returns the ID that replaces id after it has lost a race. It has the same time.
func (id operationID) next() operationID {
	sum := sha256.Sum256(id)
	next := slices.Concat(id[:6], sum[6:operationIDBytes])
	next[6], next[8] = next[6]&0x0f|0x70, next[8]&0x3f|0x80 // the version and the variant
	return next
}

// maxIDAhead is how far the time in an ID may be ahead of the cluster's time. The write's timestamp
// is at least that time.
const maxIDAhead = 2 * time.Second

// checkID refuses an ID from the future, and an ID for a write that asks for an eventual level.
// carrier is the place of the ID in the request. id may be nil.
func (x *requestState) checkID(carrier string, id operationID) error {
	if id == nil {
		return nil
	}
	if err := x.checkLinearizable(carrier); err != nil {
		return err
	}
	limit := maxIDAhead.Milliseconds()
	if ahead := int64(id.since()>>16) - x.Now().UnixMilli(); ahead > limit {
		return Invalid("the time in %s is %d ms ahead of the cluster's time, the limit is %d ms: synchronize the client's clock", carrier, ahead, limit)
	}
	return nil
}

// checkLinearizable refuses an eventual level for a write that cause makes linearizable.
func (x *requestState) checkLinearizable(cause string) error {
	if c := x.level.GetConsistency(); c != api.Consistency_CONSISTENCY_UNSPECIFIED && c != api.Consistency_LINEARIZABLE {
		return Invalid("a write with %s is always linearizable: leave out the parameter consistency", cause)
	}
	return nil
}

// writeLevel returns the level of a write with the given ID, which may be nil.
func (x *requestState) writeLevel(id operationID) *api.Level {
	if id != nil {
		return linearizable
	}
	return x.level
}
