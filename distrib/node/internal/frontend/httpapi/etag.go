package httpapi

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/distrib/api"
)

// writeTag returns the entity tag of the value that the linearizable write with the given ID wrote.
func writeTag(id []byte) string { return `"` + hex.EncodeToString(id) + `"` }

// versionTag returns the entity tag of one version. id is empty unless a linearizable write created
// the version. The tag is the same on every replica and at every consistency level, and a key never
// has the same one twice.
func versionTag(id []byte, dot *api.Dot) string {
	if len(id) > 0 {
		return writeTag(id)
	}
	return fmt.Sprintf(`"%x-%x-%x"`, dot.GetNode(), dot.GetActorEpoch(), dot.GetCounter())
}

// absentTag is the ETag of a key without a value. A client needs it to wait for the key's creation.
const absentTag = `"absent"`

// entityTag returns the entity tag of a key's contents, or "" if the key has no value.
func entityTag(siblings []*api.Sibling) string {
	switch {
	case len(siblings) == 0:
		return ""
	case len(siblings) == 1:
		return versionTag(siblings[0].OpId, siblings[0].Dot)
	}
	var versions []string
	for _, s := range siblings {
		if s.Deleted { // a register replaces an expired value with a tombstone that has another dot
			versions = append(versions, "deleted")
		} else {
			versions = append(versions, versionTag(s.OpId, s.Dot))
		}
	}
	slices.Sort(versions)
	sum := sha256.Sum256([]byte(strings.Join(versions, ",")))
	return fmt.Sprintf(`"siblings-%x"`, sum[:16])
}

// tags is the value of If-Match or If-None-Match: either "*", or entity tags with their quotes.
type tags []string

var (
	oneTag  = regexp.MustCompile(`(W/)?"[^"\s]*"`)
	tagList = regexp.MustCompile(fmt.Sprintf(`^[\s,]*%[1]s(\s*,[\s,]*%[1]s)*[\s,]*$`, oneTag))
)

func parseTags(text string) (tags, error) {
	switch {
	case text == "*":
		return tags{text}, nil
	case !tagList.MatchString(text):
		return nil, errors.New("want *, or a list of ETags; check that the shell has kept the double quotes around each")
	}
	return oneTag.FindAllString(text, -1), nil
}

func (t tags) isWildcard() bool { return len(t) == 1 && t[0] == "*" }

// writer returns the operation that t names, if t is exactly one result of writeTag.
func (t tags) writer() (id []byte, ok bool) {
	if len(t) != 1 {
		return nil, false
	}
	id, _ = hex.DecodeString(strings.Trim(t[0], `"`)) // the comparison below detects an error
	return id, len(id) == operationIDBytes && writeTag(id) == t[0] && slices.Max(id) > 0
}

// condition holds the preconditions of a request (RFC 9110, section 13.1). A header that is absent
// is nil. Its methods take a result of entityTag.
type condition struct{ match, noneMatch tags }

func (c condition) isSet() bool { return c.match != nil || c.noneMatch != nil }

func (c condition) holds(tag string) bool { return c.matchHolds(tag) && c.noneMatchHolds(tag) }

func (c condition) matchHolds(tag string) bool {
	return c.match == nil || (tag != "" && c.match.isWildcard()) || slices.Contains(c.match, cmp.Or(tag, absentTag))
}

func (c condition) noneMatchHolds(tag string) bool {
	t := c.noneMatch
	if t.isWildcard() {
		return tag == ""
	}
	tag = cmp.Or(tag, absentTag)
	return !slices.Contains(t, tag) && !slices.Contains(t, "W/"+tag)
}
