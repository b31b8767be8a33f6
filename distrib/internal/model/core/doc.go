// Package core defines the types and interfaces that the cluster's packages share:
//
//   - Record, a replica's state for one key, with its encodings and Store keys.
//   - Store, the local storage of a node.
//   - Transport, the requests between nodes.
//   - Topology and MetaStore, the cluster's metadata.
//
// It depends on none of their implementations, so any of them may import it. Its functions keep no
// state and are safe for concurrent use.
//
// # Records
//
// A Record holds the siblings of a key: the writes that no other write has overwritten (see package
// vclock). A delete is a write of a tombstone. An expired value keeps its dot and causal context
// until it is reaped, so the Store needs no TTL support. Only its bytes are dropped earlier.
//
// In a Store, a record consists of one entry called its head, and one more entry for each value
// larger than MaxInlineBytes. Adding a sibling therefore does not rewrite the large values. In the
// following, x:n is a field of n bytes, and [x] is present only if a flag is set.
//
//	head     prefix ‖ token:8 ‖ key length:2 ‖ key ‖ 0       -> last dot ‖ version:1 ‖ [inline] ‖ count ‖ siblings
//	value    prefix ‖ token:8 ‖ key length:2 ‖ key ‖ 1 ‖ dot -> the value
//	versions prefix ‖ token:8 ‖ key length:2 ‖ key ‖ 0       -> the head without any value
//	register prefix ‖ token:8 ‖ key length:2 ‖ key ‖ 0       -> a register.State, or empty if it is inline
//
//	prefix  = space:1, followed for hints by target node:8
//	inline  = length ‖ a register.State without its record
//	sibling = dot ‖ past ‖ flags:1 ‖ [type:1] ‖ time:8 ‖ [expires:8] ‖ [op:16] ‖ length ‖ [value]
//
// The keys of an ordered namespace have another form, which sorts in byte order. See keys.go.
//
// The last dot is the latest one that this node had reserved for the key when it wrote the head.
// Bit 0x80 of the version byte is set if the key has a register, and bit 0x40 if that is inline.
// In SpaceVersion, bit 0x20 means that the four uvarints of Head.Covered follow the version byte.
// The token is the upper 64 bits of the key's position on the ring, so a range of tokens is a
// contiguous range of entries. Counts, lengths and the numbers in dots and clocks are uvarints. All
// other integers are big-endian.
package core
