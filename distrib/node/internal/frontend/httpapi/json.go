package httpapi

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

const jsonType = "application/json"

// jsonKey and jsonValue hold the bytes of a request either as text or in base64.
type (
	jsonKey struct {
		Key       *string `json:"key"`
		KeyBase64 []byte  `json:"key_base64"`
	}
	jsonValue struct {
		Value       *string `json:"value"`
		ValueBase64 []byte  `json:"value_base64"`
	}
)

// decodeItem decodes the next element of an array into the struct *item. body is the input of d.
//
// It refuses null, which package json treats like a missing field. A null condition or context
// would otherwise make a write unconditional. A null TTL can only mean that there is none.
func decodeItem(d *json.Decoder, body []byte, item any) error {
	start := d.InputOffset()
	err := d.Decode(item)
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return typeError(wrong.Field)
	}
	text := bytes.TrimLeft(body[start:d.InputOffset()], ", \t\r\n")
	if err != nil || !bytes.Contains(text, []byte("null")) {
		return err
	}
	var fields map[string]isNull
	if err := json.Unmarshal(text, &fields); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		if bool(fields[name]) && name != "ttl" {
			return nullError(name)
		}
	}
	return nil
}

// isNull decodes any JSON value without copying it.
type isNull bool

// UnmarshalJSON implements json.Unmarshaler.
func (n *isNull) UnmarshalJSON(text []byte) error {
	*n = string(text) == "null"
	return nil
}

func nullError(field string) error {
	switch {
	case strings.HasPrefix(field, "if_"):
		return fmt.Errorf(`%s is null: use "if_exists": false for a key that must have no value, or leave it out for no condition`, field)
	case strings.HasPrefix(field, "value"), field == "delete":
		return fmt.Errorf(`%s is null: give it a value, or leave it out; a transaction deletes a key with "delete": true`, field)
	}
	return fmt.Errorf("%s is null: give it a value, or leave it out", field)
}

// typeError describes the type that a field must have. The empty name stands for the whole item.
func typeError(field string) error {
	switch {
	case field == "":
		return errors.New(`want an object, such as {"key": "a"}`)
	case field == "delete", field == "if_exists":
		return fmt.Errorf("%s must be true or false", field)
	case field == "ttl":
		return errors.New(`ttl must be a string, such as "30s"`)
	case field == "context", field == "if_context", field == "op_id":
		return fmt.Errorf("%s must be a string", field)
	case strings.Contains(field, "_base64"):
		return fmt.Errorf(`%s must be a string in base64, such as "AAE="`, field)
	}
	return fmt.Errorf(`%s must be a string, such as "5"`, field)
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

// jsonWriter streams a response. Package json would hold several copies of every key and value,
// which the request's reservation does not cover. Writes fail only if the client is gone, so the
// methods ignore errors.
type jsonWriter struct{ out *bufio.Writer }

// sendJSON sends the object whose fields writeFields writes. The request's reservation must cover
// the data that writeFields reads.
func (x *requestState) sendJSON(status int, writeFields func(jsonWriter)) {
	defer x.watchTransfer(x.memory.Bytes(), http.NewResponseController(x.w).SetWriteDeadline)()
	x.w.Header().Set("Content-Type", jsonType)
	x.w.WriteHeader(status)
	w := jsonWriter{bufio.NewWriterSize(x.w, 16<<10)}
	w.raw("{")
	writeFields(w)
	w.raw("}\n")
	_ = w.out.Flush()
}

func (w jsonWriter) raw(text string) { _, _ = w.out.WriteString(text) }

// fields writes the fields of a small struct, without the braces.
func (w jsonWriter) fields(v any) {
	b, _ := json.Marshal(v) // the callers' types cannot fail
	_, _ = w.out.Write(b[1 : len(b)-1])
}

// objects writes a field that holds an array of n objects.
func (w jsonWriter) objects(name string, n int, writeFields func(i int)) {
	w.raw(`"` + name + `":[`)
	for i := range n {
		if i > 0 {
			w.raw(",")
		}
		w.raw("{")
		writeFields(i)
		w.raw("}")
	}
	w.raw("]")
}

// bytes writes b as the field called name or name_base64.
func (w jsonWriter) bytes(name string, b []byte) { w.bytesWithSuffix(name, "_base64", b) }

// bytesWithSuffix is like bytes, with another suffix for the name of the field in base64.
func (w jsonWriter) bytesWithSuffix(name, suffix string, b []byte) {
	if isText(b) {
		w.raw(`"` + name + `":"`)
		for _, c := range b {
			if escapes[c] != "" {
				w.raw(escapes[c])
			} else {
				_ = w.out.WriteByte(c)
			}
		}
	} else {
		w.raw(`"` + name + suffix + `":"`)
		e := base64.NewEncoder(base64.StdEncoding, w.out)
		_, _ = e.Write(b)
		_ = e.Close()
	}
	w.raw(`"`)
}

var escapes = [256]string{'"': `\"`, '\\': `\\`, '\n': `\n`, '\r': `\r`, '\t': `\t`}

// maxTextExcess is the number of bytes by which text may be longer than base64. It keeps short
// values with many quotes, such as JSON documents, readable.
const maxTextExcess = 4 << 10

// isText reports whether b is UTF-8 that needs only the sequences in escapes, and not too many.
func isText(b []byte) bool {
	escaped := 0
	binary := bytes.ContainsFunc(b, func(r rune) bool {
		if r < utf8.RuneSelf && escapes[r] != "" {
			escaped++
			return false
		}
		return r == utf8.RuneError || r < ' '
	})
	return !binary && escaped <= len(b)/3+maxTextExcess
}

type versionFields struct {
	ETag    string `json:"etag,omitzero"`
	Context string `json:"context"`
	Version uint64 `json:"version,string,omitzero"`
}

type siblingFields struct {
	Type      distrib.Type `json:"type,omitzero"`
	Deleted   bool         `json:"deleted,omitzero"`
	WrittenMs int64        `json:"written_ms"`
	ExpiresMs int64        `json:"expires_ms,omitzero"`
}

// contents writes the fields that follow the key in a 300 response, and in the result of a get.
// decodes selects the siblings whose members replace their values.
func (w jsonWriter) contents(g *api.GetResponse, decodes func(*api.Sibling) bool) {
	w.fields(versionFields{entityTag(g.Siblings), urlBase64.EncodeToString(g.Context), g.Version})
	w.raw(",")
	w.objects("siblings", len(g.Siblings), func(i int) {
		s := g.Siblings[i]
		switch {
		case s.Deleted:
		case decodes(s):
			w.members(s)
			w.raw(",")
		default:
			w.bytes("value", s.Value)
			w.raw(",")
		}
		w.fields(siblingFields{distrib.Type(s.Type), s.Deleted, distrib.Timestamp(s.Time).Millis(), s.ExpiresMs})
	})
}
