package httpapi

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"net/http"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
)

// A listing scans the ring in ranges of 2^bits tokens. A page can end after any range, even if it
// has no key. If a range takes longer than the timeout, the next page continues with a narrower
// one. Ranges widen again while they are fast. In a listing of one partition, the service answers
// for all ranges but one without reading anything.
const minRangeBits, maxRangeBits, narrowingBits = 44, 60, 4

// cursor is the position of a listing.
type cursor struct {
	bits  byte   // the width of the next range
	first uint64 // its first token
	after []byte // the last key that was returned, if it has that token
}

var firstCursor = cursor{bits: maxRangeBits}

// last returns the last token of the next range.
func (c cursor) last() uint64 { return c.first + min(1<<c.bits-1, math.MaxUint64-c.first) }

// encodeCursor returns the text of c. It includes a checksum of the listing's parameters, because a
// damaged cursor, or one from another listing, would skip keys.
func (p *parameters) encodeCursor(c cursor) string {
	b := append(binary.BigEndian.AppendUint64([]byte{c.bits}, c.first), c.after...)
	sum := crc32.ChecksumIEEE(fmt.Appendf(nil, "%q %q %q %q %t %q", p.namespace, p.prefix, p.start, p.end, p.reverse, b))
	return urlBase64.EncodeToString(binary.BigEndian.AppendUint32(b, sum))
}

// decodeCursor returns the position at which the request's page starts.
func (p *parameters) decodeCursor() (cursor, error) {
	if p.cursor == "" {
		return firstCursor, nil
	}
	b, err := urlBase64.DecodeString(p.cursor)
	if err == nil && len(b) >= 9+crc32.Size && b[0] >= minRangeBits && b[0] <= maxRangeBits {
		c := cursor{b[0], binary.BigEndian.Uint64(b[1:]), b[9 : len(b)-crc32.Size]}
		if p.encodeCursor(c) == p.cursor {
			return c, nil
		}
	}
	return cursor{}, Invalid("parameter cursor is %.100q: want the field next of the previous page, unchanged, and the same selection of keys", p.cursor)
}

// listedKey is an entry of a page. It holds no value, so that a page of large values stays small.
type listedKey struct {
	Key       []byte       `json:"-"`
	Token     uint64       `json:"-"`
	Size      int          `json:"size"`
	Siblings  int          `json:"siblings"`
	ExpiresMs int64        `json:"expires_ms,omitzero"` // of the value that lives longest
	Type      distrib.Type `json:"type,omitzero"`
}

// listedKeyBytes is the memory that a listedKey takes in addition to its key.
const listedKeyBytes = 64

func listedKeyOf(e *api.ScanEntry) listedKey {
	// The key may share its buffer with the values.
	k := listedKey{Key: slices.Clone(e.Key), Token: e.Token, Siblings: len(e.Siblings), Type: distrib.Type(e.Type)}
	permanent := false
	for _, s := range e.Siblings {
		k.Size += len(s.Value)
		k.ExpiresMs = max(k.ExpiresMs, s.ExpiresMs)
		permanent = permanent || (!s.Deleted && s.ExpiresMs == 0)
	}
	if permanent {
		k.ExpiresMs = 0
	}
	return k
}

func (x *requestState) list() error {
	entries, next, err := x.scanPage()
	if err != nil {
		return err
	}
	x.sendJSON(http.StatusOK, func(w jsonWriter) {
		w.objects("keys", len(entries), func(i int) {
			w.bytes("key", entries[i].Key)
			if x.details {
				w.raw(",")
				w.fields(entries[i])
			}
		})
		if next != "" {
			w.raw(`,"next":"` + next + `"`)
		}
	})
	return nil
}

// scanPage returns the keys of one page, and the cursor of the next page or "". It asks for one key
// more than the limit, to learn whether there is a next page. The page ends early if the node
// has no memory for more keys.
func (x *requestState) scanPage() (entries []listedKey, next string, err error) {
	c, err := x.decodeCursor()
	if err != nil {
		return nil, "", err
	}
	began := time.Now()
	bytes, full := 0, false
	ctx, cancel := x.operationContext()
	defer cancel()
	found := service.ScanStream(ctx, func(r *api.ScanResponse) error {
		for _, e := range r.Entries {
			bytes += len(e.Key) + listedKeyBytes
			if full = !x.memory.TryGrow(bytes) && len(entries) > 0; full {
				return service.ErrStopScan
			}
			entries = append(entries, listedKeyOf(e))
		}
		return nil
	})
	for {
		before, rangeBegan := len(entries), time.Now()
		err := x.KV.Scan(&api.ScanRequest{
			Namespace: x.namespace, Prefix: x.prefix, Start: x.start, End: x.end, Reverse: x.reverse, Level: x.level, KeysOnly: !x.details,
			First: c.first, Last: c.last(), After: c.after, Limit: uint32(x.limit + 1 - before),
		}, found)
		switch {
		case err != nil && time.Since(began) >= x.timeout && len(entries) > before:
			entries = entries[:min(len(entries), x.limit)]
			last := entries[len(entries)-1]
			return entries, x.encodeCursor(cursor{max(c.bits-narrowingBits, minRangeBits), last.Token, last.Key}), nil
		case err != nil && time.Since(began) >= x.timeout && c.bits > minRangeBits:
			c.bits = max(c.bits-narrowingBits, minRangeBits)
			return entries, x.encodeCursor(c), nil
		case err != nil:
			return nil, "", err
		case len(entries) > x.limit, full:
			entries = entries[:min(len(entries), x.limit)]
			last := entries[len(entries)-1]
			return entries, x.encodeCursor(cursor{c.bits, last.Token, last.Key}), nil
		case c.last() == math.MaxUint64:
			return entries, "", nil
		}
		c = cursor{bits: c.bits, first: c.last() + 1}
		if time.Since(rangeBegan) < x.timeout/8 {
			c.bits = min(c.bits+1, maxRangeBits)
		}
		if time.Since(began) > x.timeout/4 {
			return entries, x.encodeCursor(c), nil
		}
	}
}
