package hotkey

import (
	"fmt"
	"hash/maphash"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// ID is a hash that identifies a key within this process. Clients cannot predict it, so they cannot
// make two keys collide. The zero value stands for an operation without a single key.
type ID uint64

var namespaceSeed, keySeed = maphash.MakeSeed(), maphash.MakeSeed()

// IDOf returns the ID of a key. namespace is empty if key is a stored key, which includes it.
func IDOf(namespace string, key []byte) ID {
	return ID(maphash.String(namespaceSeed, namespace) ^ maphash.Bytes(keySeed, key))
}

const (
	// A key may hold minShare operations and minShareBytes even if the limit is nearly reached.
	// Such a key is not the cause of the overload.
	minShare, minShareBytes = 4, 1 << 20
)

// Usage is an amount of in-flight work.
type Usage struct{ Operations, Bytes int64 }

// Shares divides a limit on in-flight operations fairly among keys. A key may not hold more of the
// limit than is still free (Choudhury and Hahne, "Dynamic Queue Length Thresholds for Shared-Memory
// Packet Switches", 1998). With n flooded keys, each gets 1/(n+1) of the limit, and 1/(n+1) remains
// for all other keys. The zero value is ready to use.
type Shares struct {
	mu   sync.Mutex // guards held
	held map[ID]Usage
}

// Acquire counts an operation of the given size, and returns the number of the key's other
// operations. free is the unused part of the limit, before this operation. If the key has its share
// already, Acquire returns a *core.OverloadedError with HotKey set.
func (s *Shares) Acquire(id ID, bytes int, free Usage) (others int, err error) {
	if id == 0 {
		return 0, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	u := s.held[id]
	if u.Operations >= max(free.Operations, minShare) || u.Bytes >= max(free.Bytes, minShareBytes) {
		return 0, &core.OverloadedError{
			Detail:     fmt.Sprintf("the key is hot: it has %d operations with %d bytes in flight, which is its share of the limit", u.Operations, u.Bytes),
			RetryAfter: core.RetryAfter, HotKey: true,
		}
	}
	if s.held == nil {
		s.held = map[ID]Usage{}
	}
	s.held[id] = Usage{u.Operations + 1, u.Bytes + int64(bytes)}
	return int(u.Operations), nil
}

// Release ends an operation that Acquire has counted.
func (s *Shares) Release(id ID, bytes int) {
	if id == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if u := s.held[id]; u.Operations > 1 {
		s.held[id] = Usage{u.Operations - 1, u.Bytes - int64(bytes)}
	} else {
		delete(s.held, id)
	}
}
