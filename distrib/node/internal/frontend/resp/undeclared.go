package resp

import (
	"bytes"
	"errors"
	"hash/maphash"
	"regexp"
	"slices"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// Overview of undeclared keys
//
// A script may use keys that are not in KEYS:
//
//  1. The worker stops at a command on such keys, discards the script's writes, and names the keys
//     that the script has used so far.
//  2. The operation fails with errMissingKeys, so that nothing is written.
//  3. The request waits for all earlier ones of its pipeline, and keeps later ones from starting.
//  4. It runs again, on those keys and the declared ones.
//
// Step 3 comes too late if a later request on one of the keys has already started. The script then
// fails, because it would take effect out of order. To make that rare, a script keeps later
// requests from starting from the outset, unless it is expected to use only declared keys.
//
// A key's name may depend on data that other clients change. If a request that may write lacks keys
// again, it therefore keeps its intents and its priority for the next run.

// maxAdditions limits the reruns that add keys. The count restarts when a rerun drops a key, so
// only the deadline limits a script whose key names keep changing.
const maxAdditions = 8

const (
	errTooManyAdditions command.Error = "CROSSSLOT more than 8 commands in scripts have used keys that are not in KEYS; " +
		"declare the keys; nothing was written"
	errOvertaken command.Error = "TRYAGAIN the script uses a key that is not in KEYS, and a later command of the pipeline " +
		"has already started on that key; nothing was written"
)

// errMissingKeys means that the keyspace lacks some of operation.neededKeys.
var errMissingKeys = errors.New("the script needs further keys")

// neededKeys returns the declared keys, and those that the scripts have asked for.
func (op *operation) neededKeys() keyList {
	keys := keyList(nil).with(op.keys...)
	for _, s := range op.scripts {
		keys = keys.with(s.keys...)
	}
	return keys
}

// hasDroppedKey reports whether a run on keys no longer needs one of them.
func hasDroppedKey(keys, needed keyList) bool {
	return slices.ContainsFunc(keys, func(key []byte) bool { return needed.index(key) < 0 })
}

// isolate performs step 3 for a request that needs the given keys.
func (p *pipeline) isolate(r *request, keys keyList) (err error) {
	isAdded := func(key []byte) bool { return keys.index(key) >= 0 && keyList(r.op.keys).index(key) < 0 }
	p.update(func() {
		for _, later := range p.requests[slices.Index(p.requests, r)+1:] {
			if later.isStarted && slices.ContainsFunc(later.op.keys, isAdded) {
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

// callOnDeclaredKey matches the start of a call whose first key is in KEYS. Its groups are the
// command's name and the character after that key.
var callOnDeclaredKey = regexp.MustCompile(`call\s*\(\s*['"](\w+)['"]\s*,\s*KEYS\[\w+\]\s*([,)])`)

// mayAddKeys guesses whether the script uses undeclared keys. It consults the source only if the
// script has not run yet, and is short.
func (u keyUse) mayAddKeys(source []byte) bool {
	const maxSearchedBytes = 16 << 10
	if entry := u.entry.Load(); entry&^1 == u.hash {
		return entry != u.hash
	}
	if len(source) > maxSearchedBytes {
		return true
	}
	calls := callOnDeclaredKey.FindAllSubmatch(source, -1)
	hasFurtherKeys := func(call [][]byte) bool { return call[2][0] == ',' && !command.HasOneKey(call[1]) }
	return len(calls) != bytes.Count(source, []byte("call")) || slices.ContainsFunc(calls, hasFurtherKeys)
}

// record notes one run of the script.
func (u keyUse) record(undeclared bool) {
	old := u.entry.Load()
	if undeclared {
		u.entry.Store(u.hash | 1)
	} else if old&^1 != u.hash {
		u.entry.CompareAndSwap(old, u.hash)
	}
}
