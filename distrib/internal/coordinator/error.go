package coordinator

import (
	"fmt"
	"strings"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// Outcome is what is known of an operation that has ended.
type Outcome uint8

// The outcomes.
const (
	Pending Outcome = iota // not one: it goes on
	OK
	Failed  // nothing happened
	Unknown // it may have happened, or may still
)

// String returns the outcome's name.
func (o Outcome) String() string {
	return [...]string{"PENDING", "OK", "FAILED", "UNKNOWN"}[o]
}

// State is what became of the request to a node.
type State uint8

// The states.
const (
	Acknowledged State = iota
	Refused            // nothing happened there
	NoAnswer           // it may have happened there, or may still
	Down               // it was not asked, since it is thought to be down and answered no probe
	Reachable          // it was not asked, since too few others can be reached
)

// String returns the state in words.
func (s State) String() string {
	return [...]string{"acknowledged", "refused", "no answer", "down", "reachable"}[s]
}

// ReplicaState is a node that an operation asked, or passed over, and what became of that.
type ReplicaState struct {
	Node, FallbackFor uint64 // as in Place
	State             State
	Err               error // why it is not Acknowledged
}

// Error is an operation that is not known to have succeeded.
type Error struct {
	Op       string // "put", "delete", "get" or "resolve"
	Key      []byte
	OpID     distrib.OpID // of a write: to try it again with
	Outcome  Outcome      // Failed or Unknown
	Need     int          // how many nodes had to do it
	Owners   []uint64     // of the key
	Replicas []ReplicaState
	// Err is why it ended though nodes might have answered still: the caller's context.
	Err error

	NodeName func(node uint64) string
}

// Error says what is known and why.
func (e *Error) Error() string {
	var b strings.Builder
	done := 0
	for _, r := range e.Replicas {
		if r.State == Acknowledged {
			done++
		}
	}
	fmt.Fprintf(&b, "%s %q: %s: %d of %d nodes did it", e.Op, e.Key, e.Outcome, done, e.Need)
	separator := ": "
	for _, r := range e.Replicas {
		name := e.NodeName(r.Node)
		b.WriteString(separator + name)
		if r.FallbackFor != 0 {
			b.WriteString(" for " + e.NodeName(r.FallbackFor))
		}
		b.WriteString(" " + r.State.String())
		if r.Err != nil && r.State != Down {
			b.WriteString(": " + strings.TrimPrefix(r.Err.Error(), "node "+name+": "))
		}
		separator = "; "
	}
	if e.Err != nil {
		b.WriteString(separator + e.Err.Error())
	}
	if e.Outcome == Unknown {
		b.WriteString(": it may happen still: read the key, or try again with the same op id")
	}
	return b.String()
}

// Unwrap returns what the nodes said, and Err.
func (e *Error) Unwrap() (errs []error) {
	for _, r := range e.Replicas {
		if r.Err != nil {
			errs = append(errs, r.Err)
		}
	}
	if e.Err != nil {
		errs = append(errs, e.Err)
	}
	return errs
}

// ErrDown is why a node was passed over.
var ErrDown = fmt.Errorf("it is thought to be down: %w", core.ErrUnreachable)

// DownReplicas are owners of a key that are thought to be down.
func DownReplicas(owners []uint64) (list []ReplicaState) {
	for _, node := range owners {
		list = append(list, ReplicaState{Node: node, State: Down, Err: ErrDown})
	}
	return list
}
