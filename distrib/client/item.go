package client

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
)

var (
	// ErrNotFound is wrapped by the errors of Item.Value and Item.Resolve if the key has no value.
	ErrNotFound = errors.New("not found")
	// ErrSiblings means that one value was needed, but the key has several that were written
	// concurrently. Merge them with Item.Resolve or Client.Update.
	ErrSiblings = errors.New("there are concurrent values")
)

// Ack identifies a node whose response counted towards a quorum.
type Ack struct {
	// Node is the name of the node.
	Node string
	// FallbackFor is the name of the unreachable replica that Node substituted for. It is empty if
	// Node is a replica of the key.
	FallbackFor string
}

// String returns "NODE", or "NODE for REPLICA" for a fallback node.
func (a Ack) String() string {
	if a.FallbackFor == "" {
		return a.Node
	}
	return a.Node + " for " + a.FallbackFor
}

// Item is the result of reading a key. Most callers need only the Value method and the Context
// field. The byte slices that its methods return alias Siblings. An empty value is never nil, so
// Expected.Value accepts it.
type Item struct {
	// Key is the key, without any namespace prefix.
	Key []byte
	// Siblings are the versions that no other write has overwritten, including tombstones that are
	// concurrent with a value. It is empty if the key has no live value.
	Siblings []distrib.Sibling
	// Context is an opaque token that covers the versions that were read. Pass it to a write of the
	// same key to replace them. It is never empty, even if the key is absent. A context may be
	// stored or sent to another process.
	Context []byte
	// Answered lists the nodes that counted towards the read quorum. It is empty for linearizable
	// reads and for scans. If it names a fallback, the Item may lack acknowledged writes.
	Answered []Ack
	// Repaired reports whether one of the nodes that answered was stale, which triggers read
	// repair.
	Repaired bool
	// Version is the key's version if the read was linearizable, and otherwise 0. Every
	// linearizable write of the key gets a higher version than any that was returned before, even
	// if the key was deleted, expired or was reaped in between. It can therefore serve as a fencing
	// token. Versions are not consecutive, and may grow without such a write. An eventually
	// consistent write need not change the version.
	Version uint64
	// Age is how long before the start of the get the replicas may have been read. It is at most
	// GetOptions.MaxStaleness. If it is not zero, Answered describes that earlier read.
	Age time.Duration

	resolver    distrib.Resolver // the namespace's default resolver, or nil
	uncommitted bool             // the value is from writes that are still in flight and may fail
	keyOnly     bool             // a scan has found a live value and omitted it
}

// CurrentSiblings returns a copy of Siblings. The cluster has already replaced the values that had
// expired at the time of the read with tombstones. The client's own clock plays no part.
func (i *Item) CurrentSiblings() []distrib.Sibling { return slices.Clone(i.Siblings) }

// Live returns the values that are neither deleted nor expired.
func (i *Item) Live() []distrib.Value {
	var live []distrib.Value
	for _, s := range i.Siblings {
		if !s.Value.Deleted {
			live = append(live, s.Value)
		}
	}
	return live
}

// Found reports whether the key has a live value. If the namespace has a resolver and it picks a
// tombstone over the live values, Found returns false.
func (i *Item) Found() bool {
	return i.keyOnly || (len(i.Live()) > 0 && !(i.Resolved() && i.resolver(i.CurrentSiblings()).Deleted))
}

// Resolved reports whether Value and Found apply the namespace's resolver. They do so if the
// namespace has one and the key has several siblings.
func (i *Item) Resolved() bool { return i.resolver != nil && len(i.Siblings) > 1 }

// Value returns the key's value. If the key has several siblings and its namespace has a resolver,
// Value returns the resolver's result. The error wraps ErrNotFound if there is no value, and
// ErrSiblings if there are several live values and no resolver. It wraps ErrWrongType if any
// sibling is a collection. Read those with Live and collection.Decode.
func (i *Item) Value() ([]byte, error) {
	if i.keyOnly {
		return nil, fmt.Errorf("get %q: the scan has not fetched the value, because KeysOnly is set", i.Key)
	}
	if err := i.checkStrings("get"); err != nil {
		return nil, err
	}
	if i.Resolved() {
		return i.Resolve(i.resolver)
	}
	switch live := i.Live(); len(live) {
	case 0:
		return nil, fmt.Errorf("get %q: %w", i.Key, ErrNotFound)
	case 1:
		return live[0].Data, nil
	default:
		return nil, fmt.Errorf("get %q: %w: %d of them", i.Key, ErrSiblings, len(live))
	}
}

// Resolve merges the siblings with r and returns the result. The error wraps ErrNotFound if there
// are no siblings or if r returns a tombstone, and ErrWrongType if any sibling is a collection.
// Resolve does not change the cluster: to store the result, put it with i.Context.
func (i *Item) Resolve(r distrib.Resolver) ([]byte, error) {
	if err := i.checkStrings("get"); err != nil {
		return nil, err
	}
	if siblings := i.CurrentSiblings(); len(siblings) > 0 {
		if v := r(siblings); !v.Deleted {
			return nonNil(v.Data), nil
		}
	}
	return nil, fmt.Errorf("get %q: %w", i.Key, ErrNotFound)
}
