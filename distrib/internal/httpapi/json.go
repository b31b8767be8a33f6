package httpapi

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

const jsonType = "application/json"

// jsonKey and jsonValue hold bytes either as text or in base64. Exactly one field is set.
type (
	jsonKey struct {
		Key       *string `json:"key,omitzero"`
		KeyBase64 []byte  `json:"key_base64,omitzero"`
	}
	jsonValue struct {
		Value       *string `json:"value,omitzero"`
		ValueBase64 []byte  `json:"value_base64,omitzero"`
	}
)

func keyOf(b []byte) (k jsonKey) {
	k.Key, k.KeyBase64 = encodeBytes(b)
	return k
}

// encodeBytes returns b as text if it is UTF-8 without unusual control characters, which JSON would
// expand sixfold. Otherwise it returns b as binary.
func encodeBytes(b []byte) (text *string, binary []byte) {
	if bytes.ContainsFunc(b, func(r rune) bool { return r == utf8.RuneError || r < ' ' && r != '\n' && r != '\r' && r != '\t' }) {
		return nil, b
	}
	return new(string(b)), nil
}

// decodeBytes returns the bytes in the fields called name and name_base64.
func decodeBytes(name string, text *string, binary []byte) ([]byte, error) {
	switch {
	case (text == nil) == (binary == nil):
		return nil, fmt.Errorf("want exactly one of %[1]s and %[1]s_base64", name)
	case text == nil:
		return binary, nil
	case strings.ContainsRune(*text, utf8.RuneError): // package json substitutes it for invalid text
		return nil, fmt.Errorf("%[1]s contains invalid UTF-8 or U+FFFD: use %[1]s_base64", name)
	}
	return []byte(*text), nil
}

// contents is the body of a 300 response, and the result of a get in a batch.
type contents struct {
	jsonKey
	ETag     string    `json:"etag,omitzero"`
	Context  string    `json:"context"`
	Version  uint64    `json:"version,string,omitzero"`
	Siblings []sibling `json:"siblings"`
}

type sibling struct {
	jsonValue
	Deleted   bool  `json:"deleted,omitzero"`
	WrittenMs int64 `json:"written_ms"`
	ExpiresMs int64 `json:"expires_ms,omitzero"`
}

func contentsOf(key []byte, g *api.GetResponse) contents {
	c := contents{
		jsonKey: keyOf(key), ETag: entityTag(g.Siblings), Context: urlBase64.EncodeToString(g.Context),
		Version: g.Version, Siblings: make([]sibling, len(g.Siblings)),
	}
	for i, s := range g.Siblings {
		c.Siblings[i] = sibling{Deleted: s.Deleted, WrittenMs: distrib.Timestamp(s.Time).Millis(), ExpiresMs: s.ExpiresMs}
		if !s.Deleted {
			c.Siblings[i].Value, c.Siblings[i].ValueBase64 = encodeBytes(s.Value)
		}
	}
	return c
}

func (x *requestState) sendJSON(status int, v any) error {
	var body bytes.Buffer
	e := json.NewEncoder(&body)
	e.SetEscapeHTML(false) // it would expand a value sixfold, and browsers do not render JSON as HTML
	if err := e.Encode(v); err != nil {
		return err
	}
	x.send(status, jsonType, body.Bytes())
	return nil
}
