package damage

import (
	"bytes"
	"maps"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// No other node has a copy of core.SpaceMeta, and an older value there could hide a crash or an
// unfinished rebuild. The Guard therefore keeps the space in memory for a running node, and repeats
// each write to it in core.SpaceMetaCopy for a starting node. That copy lies at the other end of
// the store, so one damaged block does not take both. It omits the dirty slots, which are large and
// change often.

// apply writes ops to the store, and to the copies of core.SpaceMeta.
func (g *Guard) apply(ops []core.Op, sync core.Sync) error {
	var meta []core.Op
	for _, op := range ops {
		if spaceOf(op.Key) == core.SpaceMeta {
			meta = append(meta, op)
		}
	}
	if meta == nil {
		return g.store.Apply(ops, sync)
	}
	if err := g.store.Apply(slices.Concat(ops, copies(meta)), sync); err != nil {
		return err
	}
	g.metaMu.Lock()
	defer g.metaMu.Unlock()
	for _, op := range meta {
		if op.Delete {
			delete(g.meta, string(op.Key))
		} else {
			g.meta[string(op.Key)] = bytes.Clone(op.Value)
		}
	}
	return nil
}

// copies translates operations on core.SpaceMeta to core.SpaceMetaCopy.
func copies(ops []core.Op) (list []core.Op) {
	for _, op := range ops {
		if !bytes.Equal(op.Key, core.DirtyKey) {
			op.Key = inSpace(core.SpaceMetaCopy, op.Key)
			list = append(list, op)
		}
	}
	return list
}

func inSpace(space core.Space, key []byte) []byte { return append([]byte{byte(space)}, key[1:]...) }

// puts returns the operations that store entries.
func puts(entries map[string][]byte) (ops []core.Op) {
	for _, key := range slices.Sorted(maps.Keys(entries)) {
		ops = append(ops, core.Op{Key: []byte(key), Value: entries[key]})
	}
	return ops
}

// readMeta returns the entries of core.SpaceMeta as space has them.
func (g *Guard) readMeta(space core.Space) (map[string][]byte, error) {
	entries, r := map[string][]byte{}, wholeSpace(space)
	return entries, g.store.Scan(r.Lower, r.Upper, func(key, value []byte) error {
		entries[string(inSpace(core.SpaceMeta, key))] = bytes.Clone(value)
		return nil
	})
}

// updateCopy makes core.SpaceMetaCopy equal to the original, which may have been written without a
// Guard.
func (g *Guard) updateCopy() error {
	old, err := g.readMeta(core.SpaceMetaCopy)
	if err != nil {
		return err
	}
	ops := slices.DeleteFunc(puts(g.meta), func(op core.Op) bool {
		value, ok := old[string(op.Key)]
		delete(old, string(op.Key))
		return ok && bytes.Equal(value, op.Value)
	})
	for _, op := range puts(old) {
		ops = append(ops, core.Op{Key: op.Key, Delete: true})
	}
	if ops = copies(ops); len(ops) == 0 {
		return nil
	}
	return g.store.Apply(ops, core.SyncLater)
}
