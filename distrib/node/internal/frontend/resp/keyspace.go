package resp

import (
	"bytes"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// keyList lists distinct keys.
type keyList [][]byte

func (l keyList) index(key []byte) int {
	return slices.IndexFunc(l, func(other []byte) bool { return bytes.Equal(key, other) })
}

// with returns l plus those keys that it lacks. It stops once the list is too long for a
// transaction. It does not modify l.
func (l keyList) with(keys ...[]byte) keyList {
	l = slices.Clip(l)
	for _, key := range keys {
		if !l.isTooLong() && l.index(key) < 0 {
			l = append(l, key)
		}
	}
	return l
}

func (l keyList) isTooLong() bool { return len(l) > distrib.MaxTxnKeys }

// keyspace holds the states of the keys on which an operation runs.
type keyspace struct {
	keys   keyList
	states []state // in the order of keys
	now    int64   // as in command.Entry
}

// Entry implements command.Keyspace.
func (ks *keyspace) Entry(key []byte) *command.Entry {
	if i := ks.keys.index(key); i >= 0 {
		return &ks.states[i].Entry
	}
	return &command.Entry{Now: ks.now}
}

// writtenBytes returns the size of the values that have been written.
func (ks *keyspace) writtenBytes() (bytes int) {
	for i := range ks.states {
		if ks.states[i].Written {
			bytes += len(ks.states[i].Value)
		}
	}
	return bytes
}

// workingBytes returns the size of the values that an operation must include in its reservation.
// A transaction on several keys has already reserved the values that it has read.
func (ks *keyspace) workingBytes() int {
	if len(ks.keys) == 1 {
		return len(ks.states[0].Value)
	}
	return ks.writtenBytes()
}
