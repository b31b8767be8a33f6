package hotkey

import "hash/maphash"

// ID is a hash that identifies a key within this process. Clients cannot predict it, so they cannot
// make two keys collide. The zero value stands for an operation without a single key.
type ID uint64

var namespaceSeed, keySeed = maphash.MakeSeed(), maphash.MakeSeed()

// IDOf returns the ID of a key. namespace is empty if key is a stored key, which includes it.
func IDOf(namespace string, key []byte) ID {
	return ID(maphash.String(namespaceSeed, namespace) ^ maphash.Bytes(keySeed, key))
}
