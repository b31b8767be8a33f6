package distrib

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Namespace is a set of keys apart from all others, and how they are treated. It never changes, so who knows it knows it for good.
//
// Beneath the service it is a prefix, and nothing there knows of it. A key is placed and stored as
//
//	0xff ‖ "namespace/" ‖ name ‖ "/" ‖ key
//
// A nil *Namespace is that of requests which name none: its keys are stored as they are, and may not begin like those.
type Namespace struct {
	Name     string
	Resolver string // what clients make of siblings by default: none, last-write-wins, set-union, max
	Promote  Promote
}

// Promote is when a key becomes linearizable.
type Promote string

// The settings.
const (
	PromoteOnDemand Promote = "on-demand" // with its first linearizable operation
	PromoteNever    Promote = "never"     // linearizable operations are refused
	PromoteAlways   Promote = "always"    // eventual operations are carried out by its register too
)

const (
	namespaceMark = "\xffnamespace/" // no text begins so, and no random key by chance
	maxNameBytes  = 64
	maxNamespaces = 1024 // all travel with each topology
)

var resolvers = map[string]Resolver{"none": nil, "last-write-wins": LastWriteWins, "set-union": SetUnion, "max": MaxBytes}

// NewNamespace checks what an operator asks for. An empty resolver is none, an empty promote on-demand.
func NewNamespace(name, resolver string, promote Promote) (Namespace, error) {
	n := Namespace{Name: name, Resolver: cmp.Or(resolver, "none"), Promote: cmp.Or(promote, PromoteOnDemand)}
	if name == "" || len(name) > maxNameBytes || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789_-.") != "" {
		return n, fmt.Errorf("name is %.80q, want 1 to %d of a-z 0-9 _ - and dots", name, maxNameBytes)
	}
	if _, ok := resolvers[n.Resolver]; !ok {
		return n, fmt.Errorf("resolver is %.80q, want none, last-write-wins, set-union or max", resolver)
	}
	if !slices.Contains([]Promote{PromoteOnDemand, PromoteNever, PromoteAlways}, n.Promote) {
		return n, fmt.Errorf("promote is %.80q, want on-demand, never or always", promote)
	}
	return n, nil
}

// CheckKey says what is wrong with a key of a user in n. The prefix counts towards MaxKeyBytes.
func (n *Namespace) CheckKey(key []byte) error {
	if n == nil {
		if bytes.HasPrefix(key, []byte(namespaceMark)) {
			return fmt.Errorf("key begins with %q, which is reserved: name the namespace in the request", namespaceMark)
		}
	} else if most := MaxKeyBytes - n.prefixBytes(); len(key) > most {
		return fmt.Errorf("key of %d bytes, the limit in namespace %s is %d", len(key), n.Name, most)
	}
	return CheckKey(key)
}

func (n *Namespace) prefixBytes() int { return len(namespaceMark) + len(n.Name) + 1 }

// Stored is a key of n as it is placed and stored: key itself where n is nil.
func (n *Namespace) Stored(key []byte) []byte {
	if n == nil {
		return key
	}
	b := append(make([]byte, 0, n.prefixBytes()+len(key)), namespaceMark...)
	return append(append(append(b, n.Name...), '/'), key...)
}

// Cut undoes Stored, and reports whether stored is of n. key aliases it.
func (n *Namespace) Cut(stored []byte) (key []byte, ok bool) {
	rest, marked := bytes.CutPrefix(stored, []byte(namespaceMark))
	if n == nil {
		return stored, !marked
	}
	name, key, _ := bytes.Cut(rest, []byte("/"))
	return key, marked && string(name) == n.Name
}

// Promotes is when keys of n become linearizable.
func (n *Namespace) Promotes() Promote {
	if n == nil {
		return PromoteOnDemand
	}
	return n.Promote
}

// DefaultResolver is the one that n names; nil: none.
func (n *Namespace) DefaultResolver() Resolver {
	if n == nil {
		return nil
	}
	return resolvers[n.Resolver]
}

// Namespaces are those of a cluster, in the order of their names.
type Namespaces []Namespace

// Find returns the namespace of a name, nil for the empty one. The error says which there are.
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
	return nil, fmt.Errorf("namespace %.80q is unknown, there are: %s; kvctl namespace create makes one", name, cmp.Or(strings.Join(names, " "), "none"))
}

// With returns l and n; l itself where n is in it already. It is an error that another has its name.
func (l Namespaces) With(n Namespace) (Namespaces, error) {
	switch i, ok := l.search(n.Name); {
	case ok && l[i] == n:
		return l, nil
	case ok:
		return l, fmt.Errorf("namespace %s exists with resolver %s and promote %s, and cannot be changed: take another name", n.Name, l[i].Resolver, l[i].Promote)
	case len(l) >= maxNamespaces:
		return l, fmt.Errorf("there are %d namespaces, which is the limit", len(l))
	default:
		return slices.Insert(slices.Clone(l), i, n), nil
	}
}

func (l Namespaces) search(name string) (int, bool) {
	return slices.BinarySearchFunc(l, name, func(n Namespace, name string) int { return strings.Compare(n.Name, name) })
}
