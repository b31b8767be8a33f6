package replica

import (
	"fmt"
	"maps"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
)

// salvageRegisters returns a page of the registers in a damaged range. Either the head of a key or
// its entry in core.SpaceRegister may be missing or outdated, so it lists both and merges them.
func (r *Replica) salvageRegisters(q *core.KeysRequest) (core.Page, error) {
	separate, inline := &pageBuilder{q: q}, &pageBuilder{q: q}
	if err := r.store.scanPage(core.RegisterPrefix(), separate, func(key, state []byte) error {
		if len(state) == 0 {
			return separate.skip(key, 0)
		}
		return r.listRegister(separate, key, state)
	}); err != nil {
		return core.Page{}, err
	}
	if err := r.store.scanPage(r.store.prefix, inline, func(key, head []byte) error { return r.listInline(inline, key, head) }); err != nil {
		return core.Page{}, err
	}
	pages := []core.Page{separate.page, inline.page}
	merged := core.Page{End: q.Align(pages)}
	states := map[string]register.State{}
	for _, k := range slices.Concat(pages[0].Entries, pages[1].Entries) {
		s, err := register.DecodeState(k.Register)
		if err != nil {
			return core.Page{}, fmt.Errorf("decode register state of %q: %w", k.Key, err)
		}
		states[string(k.Key)], _ = states[string(k.Key)].Adopt(&s)
	}
	for _, key := range slices.SortedFunc(maps.Keys(states), func(a, b string) int { return q.Compare([]byte(a), []byte(b)) }) {
		merged.Entries = append(merged.Entries, core.PageEntry{Key: []byte(key), Register: register.AppendState(nil, new(states[key]))})
	}
	return merged, nil
}

// listInline adds the inline register of an encoded head to a page.
func (r *Replica) listInline(b *pageBuilder, key, encoded []byte) error {
	h, err := r.store.decodeHead(r.store.prefix, key, encoded)
	if err != nil {
		return err
	}
	if h.Register == nil {
		return b.skip(key, int64(len(encoded)))
	}
	s, err := r.store.registerOf(key, &h)
	if err != nil {
		return fmt.Errorf("read register state of %q: %w", key, err)
	}
	return b.add(key, core.PageEntry{Register: register.AppendState(nil, &s)})
}
