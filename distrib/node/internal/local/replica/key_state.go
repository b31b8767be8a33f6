package replica

import (
	"bytes"
	"errors"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
)

// Overview of how registers are stored
//
// A register is inline if its accepted value has exactly the versions of the key's record. That is
// the normal state once the replica has learned a decision. The two then share their values:
//
//	             head in core.SpaceData            entry in core.SpaceRegister
//	inline       record, and the register's state  empty
//	separate     record                            the register's state and values
//
// Such a key thus stores its values once, and one lookup finds both its record and its register.
// An accept or an eventual write moves the register out of the head, and the next decision moves it
// back. Each move is one atomic batch. The empty entries let a scan find all registers without
// reading the records of other keys.

// keyState is the record and the register of one key.
type keyState struct {
	head     core.Head
	register register.State
}

// covered returns the value of core.Head.Covered for k.
func (k *keyState) covered() [4]uint64 {
	if !k.head.HasRegister || k.head.Register != nil || hasUncovered(k.register.Value.Record, k.head.Record) {
		return [4]uint64{}
	}
	return statusBallot(k.register.Accepted)
}

// load returns the state of key. The caller must hold the key's lock.
func (rs *recordStore) load(key []byte) (k keyState, err error) {
	h, err := rs.readHead(key)
	if err != nil {
		return k, err
	}
	s, err := rs.registerOf(key, &h)
	return keyState{h, s}, err
}

// loadIndexed is like load, but reads the head as readIndex does. The record and an inline register
// then have no values, and that register has no history.
func (v *VersionIndex) loadIndexed(key []byte) (k keyState, found bool, err error) {
	if k.head, found, err = v.readIndex(key); !found {
		return k, false, err
	}
	withoutValues := k.head
	withoutValues.External = nil
	k.register, err = v.store.registerOf(key, &withoutValues)
	return k, true, err
}

// Register returns the state of the register of key, which is the zero state if there is none.
func (r *Replica) Register(key []byte) (register.State, error) {
	defer r.locks.lock(key).Unlock()
	k, err := r.store.load(key)
	return k.register, err
}

// SharesLargeValue reports whether an eventual write of key would have to copy a separately stored
// value for the key's register.
func (r *Replica) SharesLargeValue(key []byte) bool {
	h, _ := r.store.readHead(key) // the write reports the error
	return h.Register != nil && len(h.External) > 0
}

// registerOf returns the register of the key whose current head is h.
func (rs *recordStore) registerOf(key []byte, h *core.Head) (s register.State, err error) {
	if h.Register == nil {
		s, _, err = rs.readSeparate(key)
		return s, err
	}
	if s, err = rs.decodeInline(key, h); err != nil {
		return s, err
	}
	s.Value.Record = h.Record
	if len(h.External) > 0 {
		s.Value.Record = append(core.Record{}, h.Record...)
		err = rs.loadValues(key, h, s.Value.Record)
	}
	return s, err
}

func registerKey(key []byte) []byte {
	return core.HeadKey(core.RegisterPrefix(), ring.TokenOf(key).Hi, key)
}

// readSeparate reads the entry of key in core.SpaceRegister. If that is missing or empty, the
// state is zero.
func (rs *recordStore) readSeparate(key []byte) (s register.State, inline bool, err error) {
	b, err := rs.Store.Get(registerKey(key))
	switch {
	case errors.Is(err, core.ErrNotFound):
		return s, false, nil
	case err != nil || len(b) == 0:
		return s, err == nil, err
	}
	s, err = rs.decodeSeparate(key, b)
	rs.countLoaded(s.Value.Record)
	return s, false, err
}

// scanSeparate is like Replica.Scan, but visits the registers that are separate, including those
// that hold only a promise.
func (rs *recordStore) scanSeparate(span damage.Span, visit func(token uint64, key, encoded []byte, s *register.State) error) error {
	prefix := core.RegisterPrefix()
	lower, upper := span.Bounds(prefix)
	return rs.scanEntries(rs.Store.Scan, prefix, lower, upper, func(token uint64, key, encoded []byte) error {
		if len(encoded) == 0 {
			return nil
		}
		s, err := rs.decodeSeparate(key, encoded)
		if err != nil {
			return err
		}
		return visit(token, key, encoded, &s)
	})
}

// canInline reports whether the register of k has accepted exactly the record of k. Equal dots are
// not enough, because the dot of a value that was never decided may be issued again.
func (rs *recordStore) canInline(key []byte, k *keyState) (bool, error) {
	accepted := k.register.Value.Record
	if !k.register.HasValue() || !vclock.SameVersions(accepted, k.head.Record) {
		return false, nil
	}
	for i, s := range k.head.Record {
		a, v := &accepted[i], &s.Value
		if a.Op != s.Op || a.Past.Compare(s.Past) != vclock.Equal || a.Value.Time != v.Time || a.Value.Expires != v.Expires ||
			a.Value.Deleted != v.Deleted || a.Value.Dropped != v.Dropped || a.Value.Type != v.Type {
			return false, nil
		}
		var err error
		if v.Data == nil && len(a.Value.Data) > core.MaxInlineBytes {
			v.Data, err = rs.readValue(key, s.Dot)
		}
		if err != nil || !bytes.Equal(a.Value.Data, v.Data) {
			return false, err
		}
	}
	return true, nil
}

// sameHead reports whether b, which is derived from a, equals it. Dropping an expired value keeps
// the dots, so it also compares the deadlines.
func sameHead(a, b *core.Head) bool {
	return a.LastDot == b.LastDot && a.HasRegister == b.HasRegister && bytes.Equal(a.Register, b.Register) &&
		vclock.SameVersions(a.Record, b.Record) && deadlineOfHead(a) == deadlineOfHead(b)
}

// sameRegister is like sameHead for registers.
func sameRegister(key []byte, a, b *register.State) bool {
	return a.Promised == b.Promised && a.Accepted == b.Accepted && a.Copied == b.Copied && deadlineOfRegister(key, a) == deadlineOfRegister(key, b)
}
