package httpapi

import (
	"strconv"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/collection"
)

// kvctlSuffix ends the name of a field in base64 in the JSON of kvctl. Collections use that form,
// so that kvctl load can read them.
const kvctlSuffix = "64"

// checkTypes returns an error if g has a collection and the request has not asked for one, because
// an HTTP client could mistake its encoding for a string.
func (x *requestState) checkTypes(key []byte, g *api.GetResponse) error {
	for _, s := range g.GetSiblings() {
		if s.Type != api.ValueType_STRING && !x.acceptCollections {
			return Invalid("get %q: wrong type: it holds a %s, not a string; accept_collections=json returns its members", key, distrib.Type(s.Type))
		}
	}
	return nil
}

// decodes reports whether the response must have the members of s instead of its value.
func (p *parameters) decodes(s *api.Sibling) bool {
	return p.decodeCollections && s.Type != api.ValueType_STRING
}

// formatExpiry converts Unix milliseconds to RFC 3339, whose last year is 9999.
func formatExpiry(ms int64) string {
	latest := time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC)
	return time.UnixMilli(min(ms, latest.UnixMilli())).UTC().Format(time.RFC3339Nano)
}

// members writes the members of a collection, or the field problem if it cannot be decoded.
func (w jsonWriter) members(s *api.Sibling) {
	t := distrib.Type(s.Type)
	if err := collection.Visit(t, s.Value, func(collection.Member, int) {}); err != nil {
		w.bytes("problem", []byte(err.Error()))
		return
	}
	separator := `"members":[{`
	_ = collection.Visit(t, s.Value, func(m collection.Member, _ int) { // the first pass has checked the value
		w.raw(separator)
		separator = "},{"
		w.bytesWithSuffix("name", kvctlSuffix, m.Name)
		switch t {
		case distrib.TypeHash:
			w.raw(",")
			w.bytesWithSuffix("value", kvctlSuffix, m.Value)
		case distrib.TypeSortedSet:
			w.raw(`,"score":"` + strconv.FormatFloat(m.Score, 'g', -1, 64) + `"`)
		}
	})
	w.raw("}]")
}
