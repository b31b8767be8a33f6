package core

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Namespace has the settings of a distrib.Namespace, and maps user keys to stored keys.
//
// Below the service layer a namespace is only a key prefix. A key is hashed onto the ring and
// stored as
//
//	0xff ‖ "namespace/" ‖ ["+"] ‖ name ‖ ["#" ‖ generation] ‖ "/" ‖ key
//
// The plus sign marks an ordered namespace, in which only a part of the key is hashed
// (ring.PartitionOf). The generation is a decimal number, and is omitted if it is 0.
//
// A nil *Namespace represents requests that specify no namespace. Their keys are stored unchanged
// and must not start with the reserved prefix.
type Namespace struct {
	Name     string
	Resolver string
	Promote  distrib.Promote
	Ordered  bool `json:",omitempty"`
	// Generation is the value of Topology.NamespaceDrops when the namespace was created. A
	// namespace therefore never has the keys of a dropped one with the same name.
	Generation uint64 `json:",omitempty"`
}

const (
	// namespacePrefix is not valid UTF-8, so no text key starts with it. It is also too long for
	// a random key to start with it by chance.
	namespacePrefix = "\xffnamespace/"
	// maxNamespaces bounds the size of a Topology, which lists all namespaces.
	maxNamespaces = 1024
)

// CheckKey returns an error if key is not a valid user key in n. The namespace prefix counts
// towards distrib.MaxKeyBytes.
func (n *Namespace) CheckKey(key []byte) error {
	if n == nil {
		if bytes.HasPrefix(key, []byte(namespacePrefix)) {
			return fmt.Errorf("key begins with %q, which is reserved for namespaces: set the namespace in the request instead", namespacePrefix)
		}
	} else if limit := distrib.MaxKeyBytes - n.prefixBytes(); len(key) > limit {
		return fmt.Errorf("key of %d bytes, the limit in namespace %s is %d", len(key), n.Name, limit)
	}
	return distrib.CheckKey(key)
}

// maxPrefixBytes is the size of the longest prefix of a stored key.
const maxPrefixBytes = len(ring.OrderedPrefix) + 64 + len("#18446744073709551615/")

func (n *Namespace) prefixBytes() int { return len(n.appendPrefix(make([]byte, 0, maxPrefixBytes))) }

func (n *Namespace) appendPrefix(b []byte) []byte {
	prefix := namespacePrefix
	if n.Ordered {
		prefix = ring.OrderedPrefix
	}
	b = append(append(b, prefix...), n.Name...)
	if n.Generation != 0 {
		b = strconv.AppendUint(append(b, '#'), n.Generation, 10)
	}
	return append(b, '/')
}

// Stored returns the stored form of a user key in n. If n is nil, it returns key itself.
func (n *Namespace) Stored(key []byte) []byte {
	if n == nil {
		return key
	}
	return append(n.appendPrefix(make([]byte, 0, n.prefixBytes()+len(key))), key...)
}

// Cut is the inverse of Stored. It returns the user key, which aliases stored, and reports whether
// stored belongs to n.
func (n *Namespace) Cut(stored []byte) (key []byte, ok bool) {
	name, generation, key, prefixed := parseStored(stored)
	if n == nil {
		return stored, !prefixed
	}
	return key, prefixed && string(name) == n.Name && generation == n.Generation
}

// SplitStored returns the name of the namespace of a stored key, which may be empty, and the user
// key, which aliases stored.
func SplitStored(stored []byte) (namespace string, key []byte) {
	name, _, key, _ := parseStored(stored)
	return string(name), key
}

// parseStored is like SplitStored, but does not allocate. It also returns the generation, and
// reports whether stored has the prefix of a namespace.
func parseStored(stored []byte) (name []byte, generation uint64, key []byte, prefixed bool) {
	rest, prefixed := bytes.CutPrefix(stored, []byte(namespacePrefix))
	if !prefixed {
		return nil, 0, stored, false
	}
	name, key, _ = bytes.Cut(bytes.TrimPrefix(rest, []byte("+")), []byte("/"))
	name, digits, _ := bytes.Cut(name, []byte("#"))
	for _, digit := range digits {
		generation = 10*generation + uint64(digit-'0')
	}
	return name, generation, key, true
}

// Filter returns the filter that selects the keys of n whose user key starts with prefix.
func (n *Namespace) Filter(prefix []byte) KeyFilter {
	return KeyFilter{Prefix: string(n.Stored(prefix)), NoNamespace: n == nil}
}

// KeyFilter selects stored keys. The zero value selects all of them.
type KeyFilter struct {
	Prefix      string
	NoNamespace bool // select only keys outside any namespace
}

// Match reports whether f selects the stored key.
func (f KeyFilter) Match(stored []byte) bool {
	return bytes.HasPrefix(stored, []byte(f.Prefix)) && !(f.NoNamespace && bytes.HasPrefix(stored, []byte(namespacePrefix)))
}

// SkipPartition returns the key after which a forward scan resumes once it has read stored. If f
// selects no key of that partition, this is the partition's highest possible key. Otherwise it is
// stored itself.
func (f KeyFilter) SkipPartition(stored []byte) []byte {
	_, key := SplitStored(stored)
	_, rest, hasSlash := bytes.Cut(key, []byte("/"))
	prefix := stored[:len(stored)-len(rest)]
	if !hasSlash || !bytes.HasPrefix(stored, []byte(ring.OrderedPrefix)) || f.Match(prefix) || strings.HasPrefix(f.Prefix, string(prefix)) {
		return stored
	}
	return slices.Concat(prefix, bytes.Repeat([]byte{0xff}, max(distrib.MaxKeyBytes-len(prefix), len(rest))))
}

// Promotes returns the promotion policy of n, or distrib.PromoteOnDemand if n is nil.
func (n *Namespace) Promotes() distrib.Promote {
	if n == nil {
		return distrib.PromoteOnDemand
	}
	return n.Promote
}

// IsOrdered reports whether n is an ordered namespace.
func (n *Namespace) IsOrdered() bool { return n != nil && n.Ordered }

// DefaultResolver returns the resolver that n names, or nil if there is none.
func (n *Namespace) DefaultResolver() distrib.Resolver {
	if n == nil {
		return nil
	}
	return (&distrib.Namespace{Resolver: n.Resolver}).DefaultResolver()
}

// LastWriteWins reports whether nodes collapse the siblings of the keys in n. See Latest.
func (n *Namespace) LastWriteWins() bool {
	return n != nil && n.Resolver == "last-write-wins" && !mutants.Enabled(mutants.KeepLosingSiblings)
}

// Namespaces lists the namespaces of a cluster, sorted by name.
type Namespaces []Namespace

// Find returns the namespace with the given name, or nil if name is empty. If there is no such
// namespace, the error lists the existing ones.
func (l Namespaces) Find(name string) (*Namespace, error) {
	const shown = 16
	if name == "" {
		return nil, nil
	}
	if i, ok := l.search(name); ok {
		return &l[i], nil
	}
	var names []string
	for _, n := range l[:min(len(l), shown)] {
		names = append(names, n.Name)
	}
	if len(l) > shown {
		names = append(names, fmt.Sprintf("and %d more", len(l)-shown))
	}
	return nil, fmt.Errorf("namespace %.80q does not exist; existing namespaces: %s; kvctl doctor reports one that is still being restored",
		name, cmp.Or(strings.Join(names, " "), "none"))
}

// With returns a copy of l with n added. l must have no namespace with that name.
func (l Namespaces) With(n Namespace) Namespaces {
	i, _ := l.search(n.Name)
	return slices.Insert(slices.Clone(l), i, n)
}

func (l Namespaces) search(name string) (int, bool) {
	return slices.BinarySearchFunc(l, name, func(n Namespace, name string) int { return strings.Compare(n.Name, name) })
}

// NewNamespace returns the namespace that t would get for the given settings. If t has one with
// those settings, NewNamespace returns that and sets exists. It returns an error if the name has
// other settings or is the target of a restore, or if t already has maxNamespaces.
func (t *Topology) NewNamespace(settings distrib.Namespace) (n Namespace, exists bool, err error) {
	n = Namespace{Name: settings.Name, Resolver: settings.Resolver, Promote: settings.Promote, Ordered: settings.Ordered, Generation: t.NamespaceDrops}
	l := t.Namespaces
	switch i, ok := l.search(n.Name); {
	case ok && l[i].Resolver == n.Resolver && l[i].Promote == n.Promote && l[i].Ordered == n.Ordered:
		return l[i], true, nil
	case ok:
		return n, false, fmt.Errorf("namespace %s exists with resolver %s, promote %s and ordered %t, and cannot be changed; choose another name",
			n.Name, l[i].Resolver, l[i].Promote, l[i].Ordered)
	case t.restoresInto(n.Name):
		return n, false, fmt.Errorf("backup %s is being restored into namespace %s; finish that restore, or drop the namespace", t.Restore.Backup, n.Name)
	case len(l) >= maxNamespaces:
		return n, false, fmt.Errorf("cannot create a namespace: the cluster already has %d, which is the limit", len(l))
	}
	return n, false, nil
}

// WithNamespace returns a copy of t, in a new epoch, with the namespace n added. n must come from
// NewNamespace.
func (t *Topology) WithNamespace(n Namespace) *Topology {
	next := *t
	next.Epoch++
	next.Namespaces = t.Namespaces.With(n)
	return &next
}

// WithoutNamespace returns a copy of t, in a new epoch, in which the named namespace is dropped.
// That also cancels an unfinished restore into it. It returns an error if there is no such
// namespace.
func (t *Topology) WithoutNamespace(name string) (*Topology, error) {
	next := *t
	next.Epoch++
	next.NamespaceDrops++
	next.UnconfirmedNames = lastNames(slices.Concat(t.UnconfirmedNames, []string{name}), maxNamespaces)
	switch i, ok := t.Namespaces.search(name); {
	case ok:
		next.Namespaces = slices.Delete(slices.Clone(t.Namespaces), i, i+1)
	case t.restoresInto(name):
		next.Restore = nil
	case name == "":
		return nil, errors.New("the name of the namespace is empty")
	default:
		return nil, fmt.Errorf("namespace %.80q does not exist; kvctl namespace list shows the existing ones", name)
	}
	return &next, nil
}

// WithConfirmedDrops returns a copy of t in which all nodes have confirmed the given number of
// drops. It returns nil if t records that already.
func (t *Topology) WithConfirmedDrops(drops uint64) *Topology {
	if drops <= t.ConfirmedDrops {
		return nil
	}
	next := *t
	next.ConfirmedDrops, next.UnconfirmedNames = drops, lastNames(t.UnconfirmedNames, t.NamespaceDrops-drops)
	return &next
}

func lastNames(names []string, limit uint64) []string {
	count := uint64(len(names))
	return names[count-min(count, limit):]
}

// UnconfirmedReuse returns the name of a namespace that next adds to t, although a node may still
// serve a dropped one with that name. It returns "" if there is none.
func (t *Topology) UnconfirmedReuse(next *Topology) string {
	candidates := next.Namespaces
	if r := next.Restore; r != nil && r.Into != nil && !r.Done {
		candidates = candidates.With(*r.Into)
	}
	lacksNames := t.NamespaceDrops-t.ConfirmedDrops > uint64(len(t.UnconfirmedNames))
	for _, n := range candidates {
		_, exists := t.Namespaces.search(n.Name)
		if !exists && !t.restoresInto(n.Name) && (lacksNames || slices.Contains(t.UnconfirmedNames, n.Name)) {
			return n.Name
		}
	}
	return ""
}

// IsOrphan reports whether a stored key belongs to a namespace that t or an earlier topology has
// dropped. It is false for a namespace that a later topology has created.
func (t *Topology) IsOrphan(stored []byte) bool {
	name, generation, _, prefixed := parseStored(stored)
	if !prefixed || generation >= t.NamespaceDrops || IsSlot(stored) {
		return false
	}
	if i, ok := t.Namespaces.search(string(name)); ok {
		return t.Namespaces[i].Generation != generation
	}
	return !t.restoresInto(string(name)) || t.Restore.Into.Generation != generation
}
