package chaos

import (
	"fmt"
	"math/rand/v2"
	"time"
)

// Kind is what is done to a node.
type Kind uint8

// The kinds of faults. All but Restore and Wipe leave the directory of the node alone.
const (
	Kill         Kind = iota // kill -9; it is started again
	Pause                    // SIGSTOP; it goes on
	Partition                // nothing goes from it to others, nor from them to it
	DropInbound              // nothing comes to it from others
	DropOutbound             // nothing goes from it to others
	DropLink                 // nothing goes from it to one other
	Restart                  // it is told to end, and is started again
	Wipe                     // kill -9; it is started again without its directory
	Restore                  // kill -9; it is started again with its directory as of before its last start
)

var kindNames = [...]string{"kill", "pause", "partition", "deaf", "mute", "link", "restart", "wipe", "restore"}

// String is the kind's name.
func (k Kind) String() string { return kindNames[k] }

// BasicKinds are those that leave directories alone.
var BasicKinds = []Kind{Kill, Pause, Partition, DropInbound, DropOutbound, DropLink, Restart}

// DiskKinds are those that do not, and Kill beside them. One such fault comes when nobody owes writes to others: so no write that
// counts at two nodes may be lost.
var DiskKinds = []Kind{Wipe, Restore, Kill}

// Fault is a node's trouble.
type Fault struct {
	Kind     Kind
	Node     int           // 0 is the first
	Peer     int           // of a Link
	Duration time.Duration // until it is mended
	Quiet    time.Duration // from when the cluster has recovered until the next one
}

// String is such as "kill n1".
func (f Fault) String() string {
	if f.Kind == DropLink {
		return fmt.Sprintf("%s n%d to n%d", f.Kind, f.Node+1, f.Peer+1)
	}
	return fmt.Sprintf("%s n%d", f.Kind, f.Node+1)
}

// Plan makes a plan of faults that takes about so long. One follows the other, so that never more than one node is in
// trouble; of each kind there is one before there are two. Equal arguments make equal plans.
func Plan(seed uint64, nodes int, kinds []Kind, duration time.Duration) (faults []Fault) {
	r := rand.New(rand.NewPCG(seed, uint64(nodes)))
	between := func(low, high time.Duration) time.Duration {
		return (low + time.Duration(r.Int64N(int64(high-low)))).Round(10 * time.Millisecond)
	}
	var order []int
	for used := time.Duration(0); used < duration; {
		if len(order) == 0 {
			order = r.Perm(len(kinds))
		}
		f := Fault{Kind: kinds[order[0]], Node: r.IntN(nodes), Duration: between(time.Second, 3*time.Second), Quiet: between(500*time.Millisecond, 1500*time.Millisecond)}
		f.Peer = (f.Node + 1 + r.IntN(nodes-1)) % nodes
		order = order[1:]
		faults = append(faults, f)
		used += f.Duration + f.Quiet
	}
	return faults
}
