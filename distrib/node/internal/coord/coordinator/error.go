package coordinator

import (
	"fmt"
	"strings"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Outcome states whether an operation took effect.
type Outcome uint8

// The possible outcomes. Unknown must sort after Failed, because callers combine outcomes with max.
const (
	Pending Outcome = iota // the operation is still in flight
	OK
	Failed  // the operation did not and will not take effect
	Unknown // the operation may have taken effect, or may do so later
)

// String returns the outcome's name.
func (o Outcome) String() string {
	return [...]string{"PENDING", "OK", "FAILED", "UNKNOWN"}[o]
}

// State is the result of an operation's request to one replica.
type State uint8

// The possible states of a replica.
const (
	Acknowledged State = iota
	Refused            // the request had no effect on the replica
	NoAnswer           // the request may have been applied, or may be applied later
	Down               // not contacted: marked down, and no probe showed otherwise
	Reachable          // not contacted: too few other replicas are reachable
)

// String returns the state's name, as sent to clients in api.ReplicaState.
func (s State) String() string {
	return [...]string{"acknowledged", "refused", "no answer", "down", "reachable"}[s]
}

// ReplicaState describes one node that an operation contacted or skipped.
type ReplicaState struct {
	Node, FallbackFor uint64 // FallbackFor is the owner that Node substituted for, or 0
	State             State
	Err               error // the reason why State is not Acknowledged, if known
}

// Error describes an operation that failed or whose outcome is unknown.
type Error struct {
	Op       string // the operation's name, such as "put" or "get"
	Key      []byte
	Outcome  Outcome  // Failed or Unknown
	Need     int      // the number of acknowledgements required
	Owners   []uint64 // the key's preference list
	Replicas []ReplicaState
	// Err is the cause that is not specific to one replica, if there is one. An example is the
	// error of the caller's context.
	Err error

	NodeName func(node uint64) string
}

// Error reports the outcome and the state of each replica.
func (e *Error) Error() string {
	var b strings.Builder
	done := 0
	for _, r := range e.Replicas {
		if r.State == Acknowledged {
			done++
		}
	}
	fmt.Fprintf(&b, "%s %q: %s: %d of %d required replicas acknowledged", e.Op, e.Key, e.Outcome, done, e.Need)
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
		b.WriteString("; the operation may still take effect")
	}
	return b.String()
}

// Unwrap returns the errors of the replicas, followed by Err.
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

// ErrDown is the error of a replica that was skipped because the failure detector marks it down.
var ErrDown = fmt.Errorf("node is marked down: %w", core.ErrUnreachable)

// DownReplicas returns a ReplicaState with state Down for each of the given owners.
func DownReplicas(owners []uint64) (list []ReplicaState) {
	for _, node := range owners {
		list = append(list, ReplicaState{Node: node, State: Down, Err: ErrDown})
	}
	return list
}
