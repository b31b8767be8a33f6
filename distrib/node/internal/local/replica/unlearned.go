package replica

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// listUnlearned fills a page with the keys whose register has a version that their record lacks.
//
// A scan of the registers is normally the cheapest way, because it passes no other keys, and an
// inline register's entry is empty. But a register that an eventual write or a repair has
// superseded stays separate, with its values. Once the scan has read more bytes than the same keys
// take in the index of versions, it finishes the page from that index.
func (r *Replica) listUnlearned(b *pageBuilder) error {
	indexed := r.Versions.coverage.Load().includes(b.q.First, b.q.Last) && !r.store.lost().Registers.Overlaps(b.q.First, b.q.Last)
	var switchAfter []byte
	err := r.store.scanPage(core.RegisterPrefix(), b, func(key, encoded []byte) error {
		err := r.addIfUnlearned(b, key, encoded)
		if err == nil && indexed && b.skippedBytes > b.skippedKeys*versionEntryBytes {
			switchAfter = bytes.Clone(key)
			return errPageEnd
		}
		return err
	})
	b.q = new(*b.q)
	if err != nil || !b.q.Advance(switchAfter) {
		return err
	}
	return r.Versions.withVersions(b.q.First, b.q.Last, func(prefix []byte) error {
		return r.store.scanPage(prefix, b, func(key, entry []byte) error { return r.addIfUncovered(b, prefix, key, entry) })
	})
}

// addIfUncovered is like addIfUnlearned, given the key's head under prefix. It reads the register
// only if that is separate, and the head does not show that the record covers it.
func (r *Replica) addIfUncovered(b *pageBuilder, prefix, key, head []byte) error {
	h, err := r.store.decodeHead(prefix, key, head)
	if err != nil {
		return err
	}
	if !h.HasRegister || h.Register != nil || h.Covered != [4]uint64{} || mutants.Enabled(mutants.AssumeRegistersCovered) {
		return b.skip(key, 0)
	}
	encoded, err := r.store.Get(registerKey(key))
	if err != nil && !errors.Is(err, core.ErrNotFound) {
		return fmt.Errorf("read register state of %q: %w", key, err)
	}
	return r.addIfUnlearned(b, key, encoded)
}

// addIfUnlearned adds key to a page if its encoded register has a version that its record lacks.
func (r *Replica) addIfUnlearned(b *pageBuilder, key, encoded []byte) error {
	if len(encoded) == 0 { // inline
		return b.skip(key, 0)
	}
	s, err := r.store.decodeSeparate(key, encoded)
	if err != nil {
		return err
	}
	r.store.countLoaded(s.Value.Record)
	switch h, err := r.Versions.readVersions(key); {
	case err != nil:
		return err
	case hasUncovered(s.Value.Record, h.Record) && !r.store.isOrphan(key):
		return b.add(key, core.PageEntry{})
	}
	return b.skip(key, int64(len(encoded)))
}
