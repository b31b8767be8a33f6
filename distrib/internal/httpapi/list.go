package httpapi

import (
	"errors"
	"net/http"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/service"
)

// A listing scans the ring in parts, which are numbered by the upper bits of their tokens. A page
// can end after any part, so a listing makes progress even if it finds no key within the timeout.
const ringParts, partShift = 16, 60

// cursor is the position of a listing.
type cursor struct {
	part  byte
	after []byte // the last key that was returned from the part, if any
}

func (c cursor) String() string {
	return urlBase64.EncodeToString(append([]byte{c.part}, c.after...))
}

func parseCursor(text string) (cursor, error) {
	switch b, err := urlBase64.DecodeString(text); {
	case text == "":
		return cursor{}, nil
	case err == nil && len(b) > 0 && b[0] < ringParts:
		return cursor{b[0], b[1:]}, nil
	}
	return cursor{}, errors.New("want the field next of the previous page, unchanged")
}

// listing is the body of a page.
type listing struct {
	Keys []jsonKey `json:"keys"`
	Next string    `json:"next,omitzero"`
}

func (x *requestState) list() error {
	entries, next, err := x.scanPage()
	if err != nil {
		return err
	}
	page := listing{Keys: make([]jsonKey, len(entries)), Next: next}
	for i, e := range entries {
		page.Keys[i] = keyOf(e.Key)
	}
	return x.sendJSON(http.StatusOK, page)
}

// scanPage returns the keys of one page, and the cursor of the next page or "". It asks for one key
// more than the limit, to learn whether there is a next page.
func (x *requestState) scanPage() (entries []*api.ScanEntry, next string, err error) {
	ctx, cancel := x.operationContext()
	defer cancel()
	bytes, began := 0, time.Now()
	found := service.ScanStream(ctx, func(r *api.ScanResponse) error {
		entries, bytes = append(entries, r.Entries...), bytes+r.SizeVT()
		x.memory.Force(bytes) // the scan's own reservation has covered the entries so far
		return nil
	})
	for c := x.cursor; c.part < ringParts; c = (cursor{part: c.part + 1}) {
		if c.part > x.cursor.part && time.Since(began) > x.timeout/4 {
			return entries, c.String(), nil
		}
		first := uint64(c.part) << partShift
		err := x.KV.Scan(&api.ScanRequest{
			Namespace: x.namespace, Prefix: x.prefix, Level: x.level, KeysOnly: true,
			First: first, Last: first + (1<<partShift - 1), After: c.after, Limit: uint32(x.limit + 1 - len(entries)),
		}, found)
		if err != nil {
			return nil, "", err
		}
		if len(entries) > x.limit {
			last := entries[x.limit-1]
			return entries[:x.limit], cursor{byte(last.Token >> partShift), last.Key}.String(), nil
		}
	}
	return entries, "", nil
}
