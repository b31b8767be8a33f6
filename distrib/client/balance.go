package client

import (
	"hash/crc32"
	"sync/atomic"
)

// A request goes to its key's first replica, so that each node caches the values of only its share
// of the keys. If any replica can serve it equally well, there are two exceptions.
const (
	// A key is hot while the client has hotKeyOperations on it in flight.
	hotKeyOperations = 2
	// A node is backlogged once it has twice the requests in flight of another healthy replica,
	// plus backlogMargin.
	backlogMargin = 32
)

// keyLoads counts the operations in flight by a hash of their keys. A collision only sends a
// request to another replica.
type keyLoads [4096]atomic.Int32

func (l *keyLoads) of(key []byte) *atomic.Int32 {
	return &l[crc32.ChecksumIEEE(key)%uint32(len(l))]
}

// balance moves the healthy replica with the fewest requests in flight to the front, if the key is
// hot or the first healthy replica is backlogged.
func balance(replicas []*node, isHot bool) {
	var first, idlest *node
	for _, n := range replicas {
		switch {
		case n.rank() != rankHealthy:
		case first == nil:
			first, idlest = n, n
		case n.inFlight.Load() < idlest.inFlight.Load():
			idlest = n
		}
	}
	if idlest != first && (isHot || first.inFlight.Load() >= 2*idlest.inFlight.Load()+backlogMargin) {
		putFirst(replicas, idlest)
	}
}
