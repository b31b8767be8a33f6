package replica

import (
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
)

// ballots returns the state of the register of key, without its value. It needs no value
// of an inline register.
func (cp *Copier) ballots(key []byte) (register.State, error) {
	defer cp.locks.lock(key).Unlock()
	s, inline, err := cp.store.readSeparate(key)
	if inline {
		var h core.Head
		if h, err = cp.versions.readVersions(key); err == nil && h.Register != nil {
			s, err = cp.store.decodeInline(key, &h)
		}
	}
	if err != nil {
		return register.State{}, fmt.Errorf("read register state of %q: %w", key, err)
	}
	return register.State{Promised: s.Promised, Accepted: s.Accepted}, nil
}

// listBallots adds an entry of core.ListBallots to a page.
func (r *Replica) listBallots(b *pageBuilder, key []byte) error {
	s, err := r.Copier.ballots(key)
	if err != nil {
		return err
	}
	if s.Promised.Zero() {
		return b.skip(key, 0)
	}
	return b.add(key, core.PageEntry{Register: register.AppendState(nil, &s)})
}

// AdoptBallots is like AdoptPage for the entries of core.ListBallots, which have no values. It
// skips each entry whose value this replica lacks, and sets the same index in missing.
func (cp *Copier) AdoptBallots(entries []core.PageEntry) (missing []bool, err error) {
	missing = make([]bool, len(entries))
	var promises []core.PageEntry
	for i, k := range entries {
		other, err := register.DecodeState(k.Register)
		if err != nil {
			return nil, fmt.Errorf("decode ballots of %q: %w", k.Key, err)
		}
		switch own, err := cp.ballots(k.Key); {
		case err != nil:
			return nil, err
		case other.Accepted.Compare(own.Accepted) > 0:
			missing[i] = true
		case other.Promised.Compare(own.Promised) > 0:
			promises = append(promises, core.PageEntry{Key: k.Key, Register: register.AppendState(nil, &register.State{Promised: other.Promised})})
		}
	}
	return missing, cp.AdoptPage(promises)
}
