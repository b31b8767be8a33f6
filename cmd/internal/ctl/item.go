package ctl

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// ack identifies a node whose response counted towards a quorum.
type ack struct {
	Node        string `json:"node"`
	FallbackFor string `json:"fallback_for,omitempty"` // unreachable replica that Node substituted for
}

func acksOf(of []client.Ack) []ack {
	acks := []ack{}
	for _, p := range of {
		acks = append(acks, ack{p.Node, p.FallbackFor})
	}
	return acks
}

// sibling is one version of a key.
type sibling struct {
	content
	Deleted bool       `json:"deleted,omitempty"`
	Dot     string     `json:"dot"`  // identifies the write, as NODE.ACTOR_EPOCH:COUNTER
	Past    string     `json:"past"` // causal context of the write
	Written time.Time  `json:"written"`
	Expires *time.Time `json:"expires,omitempty"`
	OpID    string     `json:"op_id,omitempty"`
}

func siblingOf(s distrib.Sibling) *sibling {
	v := &sibling{Dot: s.Dot.String(), Past: s.Past.String(), Written: time.UnixMilli(int64(s.Value.Time >> 16)).UTC()}
	v.OpID = formatOp(s.Op)
	v.Expires = expiryOf(s.Value)
	v.Deleted = s.Value.Deleted
	if !v.Deleted {
		v.content = contentOf(s.Value)
	}
	return v
}

// WriteText writes the value and its version metadata on one line.
func (s *sibling) WriteText(w io.Writer, style inspect.Style) {
	value := "deleted"
	if s.Type != distrib.TypeString {
		value = s.collectionText(style)
	} else if !s.Deleted {
		value = "value " + style.Bytes(s.Value.Bytes())
	}
	fmt.Fprintf(w, "%s\tdot %s\tpast %s\twritten %s", value, s.Dot, s.Past, s.Written.Format(time.RFC3339))
	if s.Expires != nil {
		fmt.Fprintf(w, "\texpires %s", s.Expires.Format(time.RFC3339))
	}
	fmt.Fprintln(w)
}

// item is the result of reading one key from a cluster.
type item struct {
	inspect.Key
	content              // absent unless the key has one value or a resolver picked one
	Expires   *time.Time `json:"expires,omitempty"` // of content, so that a load keeps it
	Found     bool       `json:"found"`
	Siblings  []*sibling `json:"siblings,omitempty"`
	Context   []byte     `json:"context,omitempty"`
	Answered  []ack      `json:"answered,omitempty"`
	Repaired  bool       `json:"repaired,omitempty"`
	AgeMillis int64      `json:"age_ms,omitempty"`
	Version   uint64     `json:"version,omitempty"`
	Error     string     `json:"error,omitempty"` // set if this key of a batch failed
}

// failedItem is an item with an Error. It omits the field found, because that is unknown.
type failedItem struct {
	*item
	Found bool `json:"found,omitempty"`
}

// itemOf converts i for output. It includes the siblings if all is set, if several values are live,
// or if a resolver was applied.
func itemOf(i *client.Item, all bool) *item {
	v := &item{
		Key:       inspect.NewKey(i.Key),
		Found:     i.Found(),
		Context:   i.Context,
		Repaired:  i.Repaired,
		AgeMillis: i.Age.Milliseconds(),
		Version:   i.Version,
	}
	if len(i.Answered) > 0 {
		v.Answered = acksOf(i.Answered)
	}
	live := i.Live()
	if value, err := i.Value(); err == nil {
		v.Value = inspect.NewValue(value)
	} else if v.Found && len(live) == 1 {
		v.content = contentOf(live[0])
	}
	if v.Found && len(live) == 1 {
		v.Expires = expiryOf(live[0])
	}
	if all || i.Resolved() || len(live) > 1 {
		v.Siblings = siblingsOf(i)
	}
	return v
}

func siblingsOf(i *client.Item) (list []*sibling) {
	for _, s := range i.Siblings {
		list = append(list, siblingOf(s))
	}
	return list
}

// WriteText writes the key and its value on one line, or one line per sibling if there is no single
// value.
func (i *item) WriteText(w io.Writer, style inspect.Style) {
	switch {
	case i.Error != "":
		fmt.Fprintf(w, "%s\terror: %s\n", style.Bytes(i.Key.Bytes()), i.Error)
	case !i.Found:
		fmt.Fprintf(w, "%s\tnot found\n", style.Bytes(i.Key.Bytes()))
	case i.Type != distrib.TypeString:
		fmt.Fprintf(w, "%s\t%s\n", style.Bytes(i.Key.Bytes()), i.collectionText(style))
	case !i.Value.IsAbsent():
		sep := "\t"
		if style.Hex {
			sep = " "
		}
		fmt.Fprintf(w, "%s%s%s\n", style.Bytes(i.Key.Bytes()), sep, style.Bytes(i.Value.Bytes()))
	default:
		for _, s := range i.Siblings {
			fmt.Fprintf(w, "%s\t", style.Bytes(i.Key.Bytes()))
			s.WriteText(w, style)
		}
	}
}

// putResult is the result of a put or delete in a cluster.
type putResult struct {
	Op string `json:"op"`
	inspect.Key
	OK           bool   `json:"ok"`
	Siblings     int    `json:"siblings"`
	Context      []byte `json:"context,omitempty"`
	Acknowledged []ack  `json:"acknowledged,omitempty"`
	OpID         string `json:"op_id,omitempty"`
	Version      uint64 `json:"version,omitempty"`
	Error        string `json:"error,omitempty"` // set if this key of a batch failed
}

func putResultOf(op string, key []byte, p *client.Put) *putResult {
	return &putResult{
		Op:           op,
		Key:          inspect.NewKey(key),
		OK:           true,
		Siblings:     p.Siblings,
		Context:      p.Context,
		Acknowledged: acksOf(p.Acknowledged),
		OpID:         formatOp(p.OpID),
		Version:      p.Version,
	}
}

// WriteText writes nothing unless the write failed.
func (s *putResult) WriteText(w io.Writer, style inspect.Style) {
	if s.Error != "" {
		fmt.Fprintf(w, "%s\terror: %s\n", style.Bytes(s.Key.Bytes()), s.Error)
	}
}

// casResult is the result of a compare-and-swap in a cluster. It has no text output.
type casResult struct {
	writeResult
	Version  uint64 `json:"version"`            // as client.Swap.Version
	Mismatch string `json:"mismatch,omitempty"` // reason that the condition failed
	Current  *item  `json:"current"`            // state of the key after the operation
	OpID     string `json:"op_id"`
}

// describeAcks lists the nodes in acks for --trace. Linearizable operations do not report their
// nodes, so acks is empty for them.
func describeAcks(acks []client.Ack) string {
	if len(acks) == 0 {
		return "a majority of the replicas"
	}
	var all []string
	for _, p := range acks {
		all = append(all, p.String())
	}
	return strings.Join(all, ", ")
}

// expiryOf returns the expiry time of v, or nil if it has none. A client can set a time after the
// year 9999, which RFC 3339 cannot express. The result is then the end of that year.
func expiryOf(v distrib.Value) *time.Time {
	if v.Expires == 0 {
		return nil
	}
	latest := time.Date(10000, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli() - 1
	at := time.UnixMilli(min(v.Expires, latest)).UTC()
	return &at
}
