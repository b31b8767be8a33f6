package httpapi

import (
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
)

const (
	defaultTimeout, maxTimeout = 5 * time.Second, time.Minute
	// A listing may have to skip many keys, so it has a longer timeout.
	defaultListTimeout     = 30 * time.Second
	defaultLimit, maxLimit = 100, 1000
	maxWait                = 10 * time.Minute
)

// urlBase64 encodes contexts and cursors so that they need no escaping in a URL.
var urlBase64 = base64.RawURLEncoding

// parameters holds what the URL and the headers of a request ask for.
type parameters struct {
	key       []byte
	namespace string
	level     *api.Level // nil for the default
	timeout   time.Duration
	wait      time.Duration
	ttlMs     uint64
	context   []byte
	condition condition
	retryID   operationID // nil without an Idempotency-Key

	acceptCollections bool
	decodeCollections bool // return their members as JSON, instead of their encoding

	prefix, start, end []byte
	reverse, details   bool
	limit              int
	cursor             string
}

// significantHeaders change the meaning of a write, so a write must not ignore them.
var significantHeaders = []string{
	"If-Match", "If-None-Match", "Idempotency-Key", "If-Unmodified-Since", "Content-Range", "Content-Encoding", contextHeader, typeHeader,
}

func parseParameters(r *http.Request, route route) (parameters, error) {
	p := parameters{timeout: defaultTimeout, limit: defaultLimit}
	if route.path == keyPath {
		p.key = []byte(strings.TrimPrefix(r.URL.Path, keyPrefix))
	} else if route.method == http.MethodGet {
		p.timeout = defaultListTimeout
	}
	if err := p.parseQuery(r.URL.RawQuery, route); err != nil {
		return p, err
	}
	for _, name := range significantHeaders {
		switch values := r.Header.Values(name); {
		case len(values) == 0:
		case slices.Contains(route.headers, name):
			if err := p.set(name, strings.Join(values, ",")); err != nil {
				return p, Invalid("header %s is %.100q: %s", name, values[0], err)
			}
		case r.Method != http.MethodGet && r.Method != http.MethodHead:
			return p, Invalid("%s %s does not support the header %s", route.method, route.path, name)
		}
	}
	return p, nil
}

func (p *parameters) parseQuery(query string, route route) error {
	values, err := url.ParseQuery(query)
	if err != nil {
		return Invalid("malformed query: %s", err)
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if !slices.Contains(route.parameters, name) {
			hint := ""
			if route.path == keyPath {
				hint = "; write a ? in a key as %3F"
			}
			return Invalid("unknown parameter %.100q: this request accepts %q%s", name, route.parameters, hint)
		}
		if n := len(values[name]); n > 1 {
			return Invalid("parameter %s is given %d times", name, n)
		}
		if err := p.set(name, values.Get(name)); err != nil {
			return Invalid("parameter %s is %.100q: %s", name, values.Get(name), err)
		}
	}
	return nil
}

// set parses a query parameter or a header.
func (p *parameters) set(name, text string) (err error) {
	if text == "" && name != "prefix" && name != "cursor" {
		return errors.New("give it a value, or leave it out")
	}
	switch name {
	case "namespace":
		p.namespace = text
	case "consistency":
		err = p.setConsistency(text)
	case "strict":
		err = p.setStrict(text)
	case "timeout":
		if p.timeout, err = parseDuration(text); p.timeout > maxTimeout {
			err = fmt.Errorf("the limit is %s", maxTimeout)
		}
	case "wait":
		if p.wait, err = parseDuration(text); p.wait > maxWait {
			err = fmt.Errorf("the limit is %s", maxWait)
		}
	case "ttl":
		p.ttlMs, err = parseTTL(text)
	case "context":
		p.context, err = parseContext(text)
	case "prefix":
		p.prefix = []byte(text)
	case "start":
		p.start = []byte(text)
	case "end":
		p.end = []byte(text)
	case "reverse":
		p.reverse, err = parseBool(text)
	case "accept_collections":
		p.decodeCollections = text == "json"
		p.acceptCollections, err = parseAcceptCollections(text)
	case "details":
		p.details, err = parseBool(text)
	case "limit":
		if p.limit, err = strconv.Atoi(text); err != nil || p.limit < 1 || p.limit > maxLimit {
			err = fmt.Errorf("want a number from 1 to %d", maxLimit)
		}
	case "cursor":
		p.cursor = text
	case "If-Match":
		p.condition.match, err = parseTags(text)
	case "If-None-Match":
		p.condition.noneMatch, err = parseTags(text)
	case "Idempotency-Key":
		p.retryID, err = parseOperationID(text)
	}
	return err
}

func (p *parameters) setConsistency(text string) error {
	c, ok := api.ParseConsistency(text)
	if !ok {
		return errors.New("want one, quorum, all or linearizable")
	}
	p.level = &api.Level{Consistency: c, Strict: p.level.GetStrict()}
	return nil
}

func (p *parameters) setStrict(text string) error {
	strict, err := parseBool(text)
	p.level = &api.Level{Consistency: p.level.GetConsistency(), Strict: strict}
	return err
}

func parseBool(text string) (bool, error) {
	b, err := strconv.ParseBool(text)
	if err != nil {
		return false, errors.New("want true or false")
	}
	return b, nil
}

func parseAcceptCollections(text string) (bool, error) {
	accept, err := strconv.ParseBool(text)
	if err != nil && text != "json" {
		return false, errors.New("want json, true or false")
	}
	return accept || text == "json", nil
}

// parseDuration accepts a duration in Go's syntax, or a whole number of seconds.
func parseDuration(text string) (time.Duration, error) {
	if strings.Trim(text, "0123456789") == "" {
		text += "s"
	}
	d, err := time.ParseDuration(text)
	if err != nil || d < time.Millisecond {
		return 0, errors.New("want a number of seconds, or a duration of at least 1ms such as 500ms, 30s or 5m")
	}
	return d, nil
}

func parseTTL(text string) (ms uint64, err error) {
	d, err := parseDuration(text)
	return uint64(d.Milliseconds()), err
}

// parseContext never returns an empty context, which would turn the write into an overwrite.
func parseContext(text string) ([]byte, error) {
	b, err := urlBase64.DecodeString(text)
	if err != nil || len(b) == 0 {
		return nil, errors.New("want the context from a read of this key, unchanged")
	}
	return b, nil
}
