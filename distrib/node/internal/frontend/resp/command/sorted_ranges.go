package command

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
	"sort"
	"strconv"
)

// rangeKind is the meaning of the two arguments that select a part of a sorted set.
type rangeKind uint8

const (
	byRank rangeKind = iota
	byScore
	byName // as in Redis, the result is unspecified unless all scores are equal
)

// bound is one end of a range of scores or names.
type bound struct {
	compare   func(member) int // negative if the member lies below the bound
	exclusive bool
}

func parseScoreBound(arg []byte) (bound, error) {
	number, exclusive := bytes.CutPrefix(arg, []byte("("))
	score, err := parseScore(number)
	// Redis treats an empty bound as 0, and rounds one that is out of range.
	if err != nil && len(number) > 0 && !errors.Is(err, strconv.ErrRange) {
		return bound{}, Error("ERR min or max is not a float")
	}
	return bound{func(m member) int { return cmp.Compare(m.Score, score) }, exclusive}, nil
}

func parseNameBound(arg []byte) (bound, error) {
	switch {
	case string(arg) == "-":
		return bound{compare: func(member) int { return 1 }}, nil
	case string(arg) == "+":
		return bound{compare: func(member) int { return -1 }}, nil
	case len(arg) == 0 || (arg[0] != '(' && arg[0] != '['):
		return bound{}, Error("ERR min or max not valid string range item")
	}
	return bound{func(m member) int { return bytes.Compare(m.Name, arg[1:]) }, arg[0] == '('}, nil
}

// countBelow returns the number of members below b. With orEqual, it also counts those at b.
func (b bound) countBelow(c *members, orEqual bool) int {
	return sort.Search(len(c.list), func(i int) bool {
		order := b.compare(c.table.Member(c.list[i]))
		return order > 0 || (order == 0 && !orEqual)
	})
}

// find parses the low and the high end of a range, and returns the bounds of that part of c.list.
func (by rangeKind) find(c *members, args [][]byte) (from, to int, _ error) {
	parse := parseScoreBound
	switch by {
	case byRank:
		return ranks(args, len(c.list))
	case byName:
		parse = parseNameBound
	}
	low, lowErr := parse(args[0])
	high, highErr := parse(args[1])
	if err := cmp.Or(lowErr, highErr); err != nil {
		return 0, 0, err
	}
	from = low.countBelow(c, low.exclusive)
	return from, max(from, high.countBelow(c, !high.exclusive)), nil
}

func (by rangeKind) count(c *members, args [][]byte) (Reply, error) {
	from, to, err := by.find(c, args)
	return Int(int64(to - from)), err
}

func (by rangeKind) remove(c *members, args [][]byte) (Reply, error) {
	from, to, err := by.find(c, args)
	return c.resize(slices.Delete(c.list, from, to)), err
}

// rangeOptions holds the options of ZRANGE and its older variants.
type rangeOptions struct {
	by           rangeKind
	reverse      bool
	configurable bool // arguments may set the two fields above

	withScores    bool
	offset, limit int64 // a negative limit means none
}

func (o *rangeOptions) parse(args [][]byte) error {
	o.limit = -1
	for ; len(args) > 0; args = args[1:] {
		switch name := Name(args[0]); {
		case name == "withscores":
			o.withScores = true
		case name == "limit" && len(args) > 2:
			var offsetErr, limitErr error
			o.offset, offsetErr = ParseInt(args[1])
			o.limit, limitErr = ParseInt(args[2])
			if err := cmp.Or(offsetErr, limitErr); err != nil {
				return err
			}
			args = args[2:]
		case name == "rev" && o.configurable && !o.reverse:
			o.reverse = true
		case name == "byscore" && o.configurable && o.by == byRank:
			o.by = byScore
		case name == "bylex" && o.configurable && o.by == byRank:
			o.by = byName
		default:
			return ErrSyntax
		}
	}
	switch {
	case o.by == byRank && o.limit != -1:
		return Error("ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")
	case o.by == byName && o.withScores:
		return Error("ERR syntax error, WITHSCORES not supported in combination with BYLEX")
	}
	return nil
}

func (o rangeOptions) run(c *members, args [][]byte) (Reply, error) {
	if err := o.parse(args[2:]); err != nil {
		return Null, err
	}
	selected, err := o.selectMembers(c, args[:2])
	if o.withScores {
		return c.pairs(KindPairs, selected), err
	}
	return c.names(KindArray, selected), err
}

func (o *rangeOptions) selectMembers(c *members, ends [][]byte) ([]ref, error) {
	if o.by == byRank {
		if o.reverse {
			slices.Reverse(c.list)
		}
		from, to, err := ranks(ends, len(c.list))
		return c.list[from:to], err
	}
	if o.reverse {
		ends = [][]byte{ends[1], ends[0]}
	}
	from, to, err := o.by.find(c, ends)
	selected := c.list[from:to]
	if err != nil || o.offset < 0 || o.offset > int64(len(selected)) {
		return nil, err
	}
	if o.reverse {
		slices.Reverse(selected)
	}
	selected = selected[o.offset:]
	if 0 <= o.limit && o.limit < int64(len(selected)) {
		return selected[:o.limit], nil
	}
	return selected, nil
}
