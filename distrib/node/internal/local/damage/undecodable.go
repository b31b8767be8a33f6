package damage

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// ErrUndecodable is the error for an entry that has valid checksums but cannot be decoded, as after
// a bug or a bit flip in memory. Such an entry counts as a damaged block that holds only one key.
var ErrUndecodable = fmt.Errorf("a stored entry cannot be decoded: %w", core.ErrDamaged)

// MaxUndecodable is the number of undecodable entries that one quarantine handles. Later reads
// report the others again.
const MaxUndecodable = 4096

// undecodableReports holds the undecodable entries that wait for a quarantine. The reports need not
// be durable, because the entries stay in the store until then.
type undecodableReports struct {
	mu     sync.Mutex
	causes map[string]error // by store key
}

// ReportUndecodable makes Found return true, and the next Quarantine treat the entry of a store key
// as damaged. It does not retain key.
func (g *Guard) ReportUndecodable(key []byte, cause error) {
	r := &g.undecodable
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.causes) < MaxUndecodable && !g.lost.Load().has(key) {
		r.causes[string(key)] = cause
	}
}

// Undecodable returns the number of reported entries, and the error of one of them.
func (g *Guard) Undecodable() (count int, example error) {
	r := &g.undecodable
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, example = range r.causes {
		break
	}
	return len(r.causes), example
}

// keys returns the reported store keys in ascending order.
func (r *undecodableReports) keys() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Sorted(maps.Keys(r.causes))
}

// remove forgets the given sorted keys, and those that have become lost with them.
func (r *undecodableReports) remove(keys []string, lost Lost) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.causes, func(key string, _ error) bool {
		_, found := slices.BinarySearch(keys, key)
		return found || lost.has([]byte(key))
	})
}

// undecodableRanges returns the ranges of the given store keys, and the deletions of those entries
// that healing would not replace. Records and registers stay until then, because a build without
// the bug might still read them.
func undecodableRanges(keys []string) (ranges []KeyRange, deletions []core.Op) {
	for _, k := range keys {
		key := []byte(k)
		ranges = append(ranges, KeyRange{key, []byte(k + "\x00")})
		_, _, _, err := core.ParseKey(key[:1], key)
		if space := spaceOf(key); err != nil || (space != core.SpaceData && space != core.SpaceRegister) {
			deletions = append(deletions, core.Op{Key: key, Delete: true})
		}
	}
	return ranges, deletions
}
