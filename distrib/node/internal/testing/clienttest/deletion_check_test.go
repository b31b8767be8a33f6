package clienttest

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// opKind is a kind of operation in a history of TestBulkDeletion.
type opKind string

const (
	opGet       opKind = "GET"
	opSet       opKind = "SET"
	opDel       opKind = "DEL"
	opIncr      opKind = "INCRBY"
	opExpire    opKind = "EXPIRE"    // with a TTL that outlasts the history
	opKeepAlive opKind = "KeepAlive" // a put with a short TTL, which valkeyriestore renews
	opMove      opKind = "RENAME"    // between a key and its twin, which the checker treats as one key

	opFlush        opKind = "FLUSHDB"
	opDeletePrefix opKind = "del --prefix"
	opDeleteTree   opKind = "DeleteTree"
)

// outcome is the result of an operation, as its client has seen it.
type outcome string

const (
	succeeded outcome = "ok"
	failed    outcome = "failed"
	inDoubt   outcome = "unknown"
)

// operation is an entry of a history. Each write of a key has its own bit. A value is the sum of
// the writes that it derives from, so it shows whether an update has kept an old value.
type operation struct {
	kind       opKind
	key        string // empty for a bulk deletion
	node       uint64
	isEventual bool   // a SET or DEL below the level linearizable
	bit        uint64 // 0 unless the operation writes a value
	value      uint64 // the result of opGet or opIncr; 0 for an absent key
	start, end time.Duration
	outcome    outcome
	detail     string // the error, if any
}

func (o *operation) String() string {
	return fmt.Sprintf("%9.3fs %9.3fs n%d %s %s bit=%#x value=%#x %s %s",
		o.start.Seconds(), o.end.Seconds(), o.node, o.kind, o.key, o.bit, o.value, o.outcome, o.detail)
}

// lastEffect returns the latest time at which a write may change its key.
func (o *operation) lastEffect() time.Duration {
	if o.outcome == inDoubt || o.kind == opKeepAlive {
		return math.MaxInt64
	}
	return o.end
}

// mayWriteDuring reports whether o may change its key between two times.
func (o *operation) mayWriteDuring(start, end time.Duration) bool {
	return o.kind != opGet && o.outcome != failed && o.start <= end && o.lastEffect() >= start
}

func (o *operation) isUpdate() bool {
	return o.kind == opIncr || o.kind == opExpire || o.kind == opMove
}

func (o *operation) hasValue() bool {
	return o.outcome == succeeded && (o.kind == opGet || o.kind == opIncr)
}

// deletionChecker checks the values that the operations of a history have returned.
type deletionChecker struct {
	byKey     map[string][]*operation
	deletions []*operation
	visibleAt map[*operation]time.Duration // when a client first saw an effect of a deletion
}

// checkDeletions returns the first violation in a history, and the key that it concerns:
//
//   - A write that was acknowledged before a deletion began is gone once the deletion has
//     succeeded.
//   - A write that began after an effect of a deletion was visible survives that deletion.
//   - A write that has failed has no effect.
func checkDeletions(history []*operation) (key string, _ error) {
	c := deletionChecker{byKey: map[string][]*operation{}, visibleAt: map[*operation]time.Duration{}}
	for _, o := range history {
		if o.key == "" {
			c.deletions = append(c.deletions, o)
			c.visibleAt[o] = o.end
		} else {
			c.byKey[o.key] = append(c.byKey[o.key], o)
		}
	}
	for read, write := range c.readsAndWrites {
		if causes := c.possibleDeletions(read, write); c.isMissing(read, write) && len(causes) == 1 {
			c.visibleAt[causes[0]] = min(c.visibleAt[causes[0]], read.end)
		}
	}
	for read, write := range c.readsAndWrites {
		if err := c.check(read, write); err != nil {
			return read.key, fmt.Errorf("%w:\nwrite %v\nread  %v", err, write, read)
		}
	}
	return "", nil
}

// readsAndWrites yields each operation that has returned a value with each write of its key.
func (c *deletionChecker) readsAndWrites(yield func(read, write *operation) bool) {
	for _, ops := range c.byKey {
		for _, read := range ops {
			for _, write := range ops {
				if read.hasValue() && write.bit != 0 && !yield(read, write) {
					return
				}
			}
		}
	}
}

func (c *deletionChecker) check(read, write *operation) error {
	isPresent := read.value&write.bit != 0
	if isPresent && write.outcome == failed {
		return fmt.Errorf("a write of %s that has failed is visible", read.key)
	}
	for _, d := range c.deletions {
		if isPresent && write.outcome == succeeded && write.end < d.start && d.outcome == succeeded && d.end < read.start && !c.isRewritten(read.key, d) {
			return fmt.Errorf("an earlier write of %s has survived %v", read.key, d)
		}
	}
	beganUnseen := func(d *operation) bool { return write.start <= c.visibleAt[d] }
	if c.isMissing(read, write) && !slices.ContainsFunc(c.possibleDeletions(read, write), beganUnseen) {
		return fmt.Errorf("a write of %s is lost, although it began after every deletion was visible", read.key)
	}
	return nil
}

// isMissing reports whether read lacks an earlier write, and no other write of the key explains
// that. An update explains it only if it was concurrent, because one of two siblings is dropped.
func (c *deletionChecker) isMissing(read, write *operation) bool {
	if write.outcome != succeeded || write.end >= read.start || read.value&write.bit != 0 || write.kind == opKeepAlive {
		return false
	}
	return !slices.ContainsFunc(c.byKey[read.key], func(o *operation) bool {
		if o.isUpdate() {
			return !write.isUpdate() && o.mayWriteDuring(write.start, write.end)
		}
		return o != write && o.mayWriteDuring(write.start, read.end)
	})
}

// possibleDeletions returns the deletions that were running between write and read.
func (c *deletionChecker) possibleDeletions(read, write *operation) []*operation {
	return slices.DeleteFunc(slices.Clone(c.deletions), func(d *operation) bool { return d.start > read.end || d.end < write.start })
}

// isRewritten reports whether a write during the deletion d may have kept the old value of a key.
// A flush pauses the Redis updates, and DeleteTree recognizes renewals. Otherwise the documents say
// that such a write survives.
func (c *deletionChecker) isRewritten(key string, d *operation) bool {
	return slices.ContainsFunc(c.byKey[key], func(o *operation) bool {
		keepsValue := (o.isUpdate() && d.kind != opFlush) || (o.kind == opKeepAlive && d.kind != opDeleteTree)
		return (keepsValue || c.mayOutlast(o, d)) && o.mayWriteDuring(d.start, d.end)
	})
}

// mayOutlast reports whether o is an update in doubt that the deletion d cannot cancel. A deletion
// leaves a key alone if an eventual write has replaced its old value. That write does not cancel
// the update either.
func (c *deletionChecker) mayOutlast(o, d *operation) bool {
	return o.isUpdate() && o.outcome == inDoubt &&
		slices.ContainsFunc(c.byKey[o.key], func(w *operation) bool { return w.isEventual && w.mayWriteDuring(o.start, d.end) })
}

// TestDeletionChecker pairs each history that the checker accepts with a violation that differs
// from it in one detail.
func TestDeletionChecker(t *testing.T) {
	// An operation is "kind key start end bit value", and a suffix of the kind marks its outcome.
	kinds := map[string]opKind{
		"get": opGet, "set": opSet, "del": opDel, "incr": opIncr, "keep": opKeepAlive, "flush": opFlush, "prefix": opDeletePrefix, "tree": opDeleteTree,
		"eventual-del": opDel,
	}
	outcomes := map[string]outcome{"": succeeded, "!": failed, "?": inDoubt}
	check := func(text string) error {
		var history []*operation
		for line := range strings.SplitSeq(text, ",") {
			o, kind := &operation{}, ""
			_, err := fmt.Sscan(line+" 0 0", &kind, &o.key, &o.start, &o.end, &o.bit, &o.value)
			require.NoError(t, err)
			name := strings.TrimRight(kind, "!?")
			o.kind, o.outcome, o.key = kinds[name], outcomes[kind[len(name):]], strings.Trim(o.key, "*")
			o.isEventual = name == "eventual-del"
			history = append(history, o)
		}
		_, err := checkDeletions(history)
		return err
	}
	for _, c := range []struct{ history, valid, violation string }{
		{"set a 0 %s 1, flush * 3 5, get a 6 7 0 1", "3", "2"},
		{"set a 0 1 1, %s * 3 5, get a 6 7 0 1", "flush?", "flush"},
		{"set a 0 1 1, %s * 3 5, incr a 4 5 2 3, get a 6 7 0 3", "prefix", "flush"},
		{"set a 0 1 1, prefix * 4 5, incr a 2 %s 2 3, get a 6 7 0 3", "4", "3"},
		{"set a 0 1 1, incr? a 3 4 2, %s a 5 6, flush * 7 8, get a 9 10 0 3", "eventual-del", "del"},
		{"set a 0 1 1, incr? a 3 4 2, eventual-del a 2 %s, flush * 7 8, get a 9 10 0 3", "3", "2"},
		{"set a 0 1 1, %s a 3 7 2 3, eventual-del a 5 6, flush * 7 8, get a 9 10 0 3", "incr?", "incr"},
		{"keep a 0 1 1, %s * 3 5, get a 6 7 0 1", "prefix", "tree"},
		{"%s a 0 1 1, get a 2 3 0 1", "set?", "set!"},
		{"flush * 0 2, set a %s 4 1, get a 5 6", "2", "3"},
		{"set b 0 1 1, flush * 2 9, get b 3 4, set a %s 6 1, get a 10 11", "4", "5"},
		{"set b 0 1 1, %s b 2 3, flush * 2 9, get b 3 4, set a 5 6 1, get a 10 11", "del", "del!"},
		{"del a 0 %s, set a 2 3 1, get a 4 5", "2", "1"},
		{"set a 0 2 1, incr a %s 4 2 2", "2", "3"},
	} {
		require.NoError(t, check(fmt.Sprintf(c.history, c.valid)), c)
		require.Error(t, check(fmt.Sprintf(c.history, c.violation)), c)
	}
}
