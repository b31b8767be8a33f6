// Package version defines which releases can form a cluster and open each other's directories.
//
// One number versions everything that nodes exchange or store: the peer protocol, gossip, the
// topology, records, registers and hints. A build supports a Window of consecutive versions.
//
//   - The cluster version, in the topology, is the version of the stored formats. Every node must
//     support it. It rises only when an operator finalizes an upgrade, so until then a new release
//     writes nothing that its predecessor cannot read. A new cluster starts at the newest version.
//   - Each peer connection uses the highest version that both of its nodes support.
//
// To change a format or a message, increment newest, and use the new form only if the cluster
// version or the connection's version has reached that number. This includes a new field in the
// topology, because an older node would drop it with its next update. The code for the old form can
// be removed one increment later. docs/reference/compatibility.md states the promise.
package version

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

const (
	// Unnumbered is the version of stored data that names none.
	Unnumbered = 11
	// First is the version of the first release. No release can upgrade earlier data.
	First = 13
	// Transactions is the first version with intents and slots. Release 0.3.0 has version 14.
	Transactions = 15
	// newest is the highest version that this source implements.
	newest = 15
)

// ahead makes a build advertise a later version than newest, so that tests can upgrade a cluster.
// The linker sets it with -ldflags "-X IMPORT_PATH.ahead=1".
var ahead string

// Window is a range of versions, including both ends. The zero value stands for a node that
// advertises no valid window.
type Window struct{ Min, Max uint32 }

// Supported returns the window of this build: its newest version and the one before.
func Supported() Window {
	n, _ := strconv.ParseUint(ahead, 10, 8) // 0 unless the linker has set it
	last := newest + uint32(n)
	return Window{last - 1, last}
}

// String returns a text such as "11" or "11-12".
func (w Window) String() string {
	if w.Min == w.Max {
		return fmt.Sprint(w.Min)
	}
	return fmt.Sprintf("%d-%d", w.Min, w.Max)
}

// Parse is the inverse of Window.String. It returns the zero Window for any other text.
func Parse(s string) Window {
	first, last, ok := strings.Cut(s, "-")
	if !ok {
		last = first
	}
	lo, err1 := strconv.ParseUint(first, 10, 32)
	hi, err2 := strconv.ParseUint(last, 10, 32)
	if err1 != nil || err2 != nil || lo > hi {
		return Window{}
	}
	return Window{uint32(lo), uint32(hi)}
}

// From returns the part of w that is not below v.
func (w Window) From(v uint32) Window { return Window{max(w.Min, v), w.Max} }

// ErrIncompatible matches the errors of Negotiate and Check.
var ErrIncompatible = errors.New("incompatible version")

// Negotiate returns the highest version that this node, with window w, shares with the named peer.
func (w Window) Negotiate(peer string, theirs Window) (uint32, error) {
	v := min(w.Max, theirs.Max)
	if v < max(w.Min, theirs.Min) {
		return 0, fmt.Errorf("%w: node %q speaks peer protocol %s, but this node speaks %s; upgrade one release at a time", ErrIncompatible, peer, theirs, w)
	}
	return v, nil
}

// Check returns an error unless a build with window w can use the subject, which has version v.
func (w Window) Check(subject string, v uint32) error {
	switch {
	case v > w.Max:
		return fmt.Errorf("%w: %s has version %d, but this release supports only %s; run a later release, because a finalized upgrade cannot be rolled back",
			ErrIncompatible, subject, v, w)
	case v < First:
		return fmt.Errorf("%w: %s has version %d, which no release can upgrade; "+
			"run kvctl backup create with the build that wrote it, and kvctl backup restore on a new cluster", ErrIncompatible, subject, v)
	case v < w.Min:
		return fmt.Errorf("%w: %s has version %d, but this release supports only %s; "+
			"first upgrade all nodes to a release that supports %s, and run kvctl cluster finalize-upgrade",
			ErrIncompatible, subject, v, w, Window{v, v + 1})
	}
	return nil
}

// Common returns the highest version that all nodes support, given their windows by name. It also
// returns the nodes that keep that version below the newest one that another node supports.
func Common(nodes map[string]Window) (v uint32, lagging []string) {
	var tops []uint32
	for _, w := range nodes {
		tops = append(tops, w.Max)
	}
	v = slices.Min(tops)
	if v == slices.Max(tops) {
		return v, nil
	}
	return v, slices.DeleteFunc(slices.Sorted(maps.Keys(nodes)), func(name string) bool { return nodes[name].Max > v })
}
