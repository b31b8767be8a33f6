package replica

import (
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

// decodeHead decodes a head or an entry of the index of versions, and counts its values.
func (r *Replica) decodeHead(prefix, encoded []byte) (core.Head, error) {
	if core.Space(prefix[0]) == core.SpaceVersion {
		return core.DecodeVersions(encoded)
	}
	h, err := core.DecodeHead(encoded)
	r.countLoaded(h.Record)
	return h, err
}

// readValue reads and counts a separately stored value.
func (r *Replica) readValue(head []byte, dot vclock.Dot) ([]byte, error) {
	r.valuesLoaded.Add(1)
	return r.opts.Store.Get(core.ValueKey(head, dot))
}
