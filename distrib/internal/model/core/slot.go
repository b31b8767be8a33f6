package core

import (
	"bytes"
	"encoding/hex"

	"github.com/cambiumdb/cambium/distrib"
)

// slotPrefix begins the keys of a namespace that no client can name.
const slotPrefix = namespacePrefix + "$txn/"

// SlotKey returns the stored key of the slot that decides an attempt of a transaction; see package
// txn. The attempts of one Sequence share a slot.
func SlotKey(attempt distrib.OpID) []byte {
	return hex.AppendEncode(append(make([]byte, 0, len(slotPrefix)+2*counterAt), slotPrefix...), attempt[:counterAt])
}

// IsSlot reports whether a stored key is that of a slot.
func IsSlot(stored []byte) bool { return bytes.HasPrefix(stored, []byte(slotPrefix)) }
