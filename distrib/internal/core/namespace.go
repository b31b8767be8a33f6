package core

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/internal/mutants"
)

// Namespace is a distrib.Namespace with the methods that map user keys to stored keys.
//
// Below the service layer a namespace is only a key prefix. A key is hashed onto the ring and
// stored as
//
//	0xff ‖ "namespace/" ‖ name ‖ "/" ‖ key
//
// A nil *Namespace represents requests that specify no namespace. Their keys are stored unchanged
// and must not start with the reserved prefix.
type Namespace distrib.Namespace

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

func (n *Namespace) prefixBytes() int { return len(namespacePrefix) + len(n.Name) + 1 }

// Stored returns the stored form of a user key in n. If n is nil, it returns key itself.
func (n *Namespace) Stored(key []byte) []byte {
	if n == nil {
		return key
	}
	b := append(make([]byte, 0, n.prefixBytes()+len(key)), namespacePrefix...)
	return append(append(append(b, n.Name...), '/'), key...)
}

// Cut is the inverse of Stored. It returns the user key, which aliases stored, and reports whether
// stored belongs to n.
func (n *Namespace) Cut(stored []byte) (key []byte, ok bool) {
	name, key, prefixed := parseStored(stored)
	if n == nil {
		return stored, !prefixed
	}
	return key, prefixed && string(name) == n.Name
}

// SplitStored returns the name of the namespace of a stored key, which may be empty, and the user
// key, which aliases stored.
func SplitStored(stored []byte) (namespace string, key []byte) {
	name, key, _ := parseStored(stored)
	return string(name), key
}

// parseStored is like SplitStored, but does not allocate. It also reports whether stored has the
// prefix of a namespace.
func parseStored(stored []byte) (name, key []byte, prefixed bool) {
	rest, prefixed := bytes.CutPrefix(stored, []byte(namespacePrefix))
	if !prefixed {
		return nil, stored, false
	}
	name, key, _ = bytes.Cut(rest, []byte("/"))
	return name, key, true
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

// Promotes returns the promotion policy of n, or distrib.PromoteOnDemand if n is nil.
func (n *Namespace) Promotes() distrib.Promote {
	if n == nil {
		return distrib.PromoteOnDemand
	}
	return n.Promote
}

// DefaultResolver returns the resolver that n names, or nil if there is none.
func (n *Namespace) DefaultResolver() distrib.Resolver {
	return (*distrib.Namespace)(n).DefaultResolver()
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
	return nil, fmt.Errorf("namespace %.80q does not exist; existing namespaces: %s; kvctl namespace create adds a new one",
		name, cmp.Or(strings.Join(names, " "), "none"))
}

// With returns a copy of l with n added, or l itself if it already contains n. It returns an error
// if l has a namespace with the same name and different settings, or if l is full.
func (l Namespaces) With(n Namespace) (Namespaces, error) {
	switch i, ok := l.search(n.Name); {
	case ok && l[i] == n:
		return l, nil
	case ok:
		return l, fmt.Errorf("namespace %s exists with resolver %s and promote %s, and cannot be changed; choose another name",
			n.Name, l[i].Resolver, l[i].Promote)
	case len(l) >= maxNamespaces:
		return l, fmt.Errorf("cannot create a namespace: the cluster already has %d, which is the limit", len(l))
	default:
		return slices.Insert(slices.Clone(l), i, n), nil
	}
}

func (l Namespaces) search(name string) (int, bool) {
	return slices.BinarySearchFunc(l, name, func(n Namespace, name string) int { return strings.Compare(n.Name, name) })
}
