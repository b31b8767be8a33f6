package replica

import (
	"errors"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// ValuesLoaded returns the number of non-empty values that the replica has read from its store,
// whether or not it needed their bytes. Copies of separate registers do not count.
func (r *Replica) ValuesLoaded() int64 { return r.valuesLoaded.Load() }

// countLoaded counts the values of a record that has just been decoded.
func (r *Replica) countLoaded(record core.Record) {
	for i := range record {
		if len(record[i].Value.Data) > 0 {
			r.valuesLoaded.Add(1)
		}
	}
}

// readValue reads and counts a separately stored value. It returns nil if the value is missing.
func (r *Replica) readValue(key []byte, dot vclock.Dot) ([]byte, error) {
	r.valuesLoaded.Add(1)
	value, err := r.opts.Store.Get(core.ValueKey(r.headKey(key), dot))
	if errors.Is(err, core.ErrNotFound) {
		return nil, nil
	}
	return value, err
}
