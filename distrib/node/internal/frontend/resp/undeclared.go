package resp

import (
	"hash/maphash"
	"slices"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// Overview of undeclared keys
//
// A script may use keys that are not in KEYS:
//
//  1. The worker stops at a command on such keys, discards the script's writes, and names the keys.
//  2. The operation fails with a missingKeysError, so that nothing is written.
//  3. The request waits for all earlier ones of its pipeline, and keeps later ones from starting.
//  4. It runs again, with those keys added.
//
// Step 3 comes too late if a later request on one of the keys has already started. The script then
// fails, because it would take effect out of order. To make that rare, a script keeps later
// requests from starting from the outset, unless it has so far used only declared keys on this
// node.

// maxAdditions limits how often a script or a request runs again with further keys.
const maxAdditions = 8

const (
	errTooManyAdditions command.Error = "CROSSSLOT more than 8 commands in scripts have used keys that are not in KEYS; " +
		"declare the keys; nothing was written"
	errOvertaken command.Error = "TRYAGAIN the script uses a key that is not in KEYS, and a later command of the pipeline " +
		"has already started on that key; nothing was written"
)

// missingKeysError lists the keys that an operation needs, and that its keyspace lacks.
type missingKeysError struct{ keys keyList }

func (*missingKeysError) Error() string { return "the script needs further keys" }

// isolate performs step 3 for a request that needs further keys.
func (p *pipeline) isolate(r *request, keys keyList) (err error) {
	p.update(func() {
		for _, later := range p.requests[slices.Index(p.requests, r)+1:] {
			if slices.ContainsFunc(later.op.keys, func(key []byte) bool { return keys.index(key) >= 0 }) {
				err = errOvertaken
			}
		}
		p.exclude(r)
	})
	if err != nil {
		return err
	}
	return p.awaitTurn(r.memory)
}

// keyUseTable remembers which scripts use only their declared keys. It forgets a script whose
// entry another one needs. It is safe for concurrent use.
type keyUseTable struct {
	seed    maphash.Seed
	entries [4096]atomic.Uint64 // a hash of the source, whose lowest bit means undeclared keys
}

// keyUse refers to the entry of one script.
type keyUse struct {
	entry *atomic.Uint64
	hash  uint64
}

func (t *keyUseTable) find(source []byte) keyUse {
	hash := maphash.Bytes(t.seed, source)
	return keyUse{&t.entries[hash>>1%uint64(len(t.entries))], hash &^ 1}
}

// isDeclared reports whether the script has run, and has never used an undeclared key.
func (u keyUse) isDeclared() bool { return u.entry.Load() == u.hash }

// record notes one run of the script.
func (u keyUse) record(undeclared bool) {
	old := u.entry.Load()
	if undeclared {
		u.entry.Store(u.hash | 1)
	} else if old&^1 != u.hash {
		u.entry.CompareAndSwap(old, u.hash)
	}
}
