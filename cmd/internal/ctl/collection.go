package ctl

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/collection"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// content is a string or a collection, as kvctl prints and loads it. A collection has no "value"
// field, so a program that ignores types cannot mistake it for a string.
type content struct {
	inspect.Value
	Type    distrib.Type       `json:"type,omitzero"`
	Members []collectionMember `json:"members,omitempty"`
	Problem string             `json:"problem,omitempty"` // set if the members could not be decoded
}

// collectionMember is the printed form of a collection.Member.
type collectionMember struct {
	memberName
	inspect.Value        // only in a hash
	Score         string `json:"score,omitempty"` // a JSON number cannot be infinite
}

// memberName is an inspect.Value with other field names.
type memberName struct {
	Plain  *string `json:"name,omitempty"`
	Base64 []byte  `json:"name64,omitempty"`
}

func (m collectionMember) name() inspect.Value { return inspect.Value(m.memberName) }

func contentOf(v distrib.Value) content {
	if v.Type == distrib.TypeString {
		return content{Value: inspect.NewValue(v.Data)}
	}
	c := content{Type: v.Type}
	members, err := collection.Decode(v.Type, v.Data)
	if err != nil {
		c.Problem = err.Error()
	}
	for _, m := range members {
		printed := collectionMember{memberName: memberName(inspect.NewValue(m.Name))}
		switch v.Type {
		case distrib.TypeHash:
			printed.Value = inspect.NewValue(m.Value)
		case distrib.TypeSortedSet:
			printed.Score = strconv.FormatFloat(m.Score, 'g', -1, 64)
		}
		c.Members = append(c.Members, printed)
	}
	return c
}

// collectionText returns one line with the type, and a tab before each member. An escaped string
// has no tabs, so it never looks the same.
func (c content) collectionText(style inspect.Style) string {
	line := []byte(c.Type.String())
	if c.Problem != "" {
		line = fmt.Appendf(line, "\terror: %s", c.Problem)
	}
	for _, m := range c.Members {
		line = fmt.Appendf(line, "\t%s", style.Bytes(m.name().Bytes()))
		switch c.Type {
		case distrib.TypeHash:
			line = fmt.Appendf(line, "=%s", style.Bytes(m.Value.Bytes()))
		case distrib.TypeSortedSet:
			line = fmt.Appendf(line, "=%s", m.Score)
		}
	}
	return string(line)
}

// encodeCollection is a dataset.CollectionEncoder for the JSON form of content.
func encodeCollection(line []byte) (valueType uint8, data []byte, err error) {
	var c content
	if err := json.Unmarshal(line, &c); err != nil {
		return 0, nil, fmt.Errorf("want a type and members as kvctl scan prints them: %w", err)
	}
	members := make([]collection.Member, len(c.Members))
	for i, m := range c.Members {
		if members[i], err = m.parse(c.Type); err != nil {
			return 0, nil, fmt.Errorf("member %d: %w", i, err)
		}
	}
	if c.Type == distrib.TypeSortedSet {
		slices.SortFunc(members, collection.Compare)
	}
	if data, err = collection.Encode(c.Type, members); err != nil {
		return 0, nil, err
	}
	return uint8(c.Type), data, collection.Validate(c.Type, data)
}

func (m collectionMember) parse(t distrib.Type) (parsed collection.Member, err error) {
	hasValue := !m.Value.IsAbsent()
	hasScore := m.Score != ""
	if m.name().IsAbsent() || hasValue != (t == distrib.TypeHash) || hasScore != (t == distrib.TypeSortedSet) {
		return parsed, errors.New("want a name and a value in a hash, a name and a score in a zset, and only a name otherwise")
	}
	parsed = collection.Member{Name: m.name().Bytes(), Value: m.Value.Bytes()}
	if hasScore {
		parsed.Score, err = strconv.ParseFloat(m.Score, 64)
	}
	return parsed, err
}
