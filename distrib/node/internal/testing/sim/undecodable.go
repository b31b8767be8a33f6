package sim

import (
	"bytes"
	"errors"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
)

// An undecodable entry has valid checksums, so only the node's decoders can find it. The simulator
// garbles an entry by putting garbage in front of its value. The simulator's own checks see either
// the original value (ungarble) or no entry (decodableStore). A record may instead be misplaced: it
// gets a copy with a flipped bit in its token.

// garbage is neither a varint nor the number of a format.
var garbage = bytes.Repeat([]byte{0xff}, 11)

func isGarbled(storeKey, value []byte) bool {
	return bytes.HasPrefix(value, garbage) || (value != nil && isMisplaced(storeKey))
}

// isMisplaced reports whether the store key of a record has the wrong token.
func isMisplaced(storeKey []byte) bool {
	if storeKey[0] != byte(core.SpaceData) {
		return false
	}
	token, key, _, err := core.ParseKey(core.DataPrefix(), storeKey)
	return err == nil && token != ring.TokenOf(key).Hi
}

// isDerived reports whether a node can compute an entry again from its own records.
func isDerived(storeKey []byte) bool {
	return storeKey[0] == byte(core.SpaceVersion) || storeKey[0] == byte(core.SpaceDigest)
}

// garble makes a random entry of n undecodable. If the entry is derived, garble may also damage it
// on other nodes.
func (w *world) garble(n *node) {
	entries := n.entriesIn([]core.Space{core.SpaceData, core.SpaceRegister, core.SpaceVersion, core.SpaceDigest}[w.rng.IntN(4)])
	if hints := n.entriesIn(core.SpaceHint); len(hints) > 0 && w.chance(700) { // they are short-lived
		entries = hints
	}
	if len(entries) == 0 {
		return
	}
	storeKey := entries[w.rng.IntN(len(entries))]
	for _, o := range w.presentNodes() {
		if (isDerived(storeKey) && (o == n || w.chance(700))) || (o == n && w.canHarm(n, corrupted)) {
			for _, storeKey := range withCollisions(storeKey) {
				o.garbleEntry(storeKey, storeKey[0] == byte(core.SpaceData) && w.chance(300))
			}
		}
	}
}

// withCollisions returns storeKey and, unless that is derived, the entry of any key with the same
// token. Outside ordered namespaces, a node discards all keys of a damaged token.
func withCollisions(storeKey []byte) [][]byte {
	for i, key := range collidingKeys {
		if prefix, found := bytes.CutSuffix(storeKey, append(bytes.Clone(key), 0)); found && !isDerived(storeKey) {
			return [][]byte{storeKey, slices.Concat(prefix, collidingKeys[1-i], []byte{0})}
		}
	}
	return [][]byte{storeKey}
}

// entriesIn returns the store keys of the heads, registers or digests in a space.
func (n *node) entriesIn(space core.Space) (entries [][]byte) {
	mustNot(n.store.Scan([]byte{byte(space), 0}, []byte{byte(space) + 1}, func(storeKey, _ []byte) error {
		prefix := storeKey[:1]
		if space == core.SpaceHint {
			prefix = storeKey[:len(core.HintPrefix(0))]
		}
		if _, _, isHead, _ := core.ParseKey(prefix, storeKey); isHead || space == core.SpaceDigest {
			entries = append(entries, storeKey)
		}
		return nil
	}))
	return entries
}

func (n *node) garbleEntry(storeKey []byte, misplace bool) {
	value, err := decodableStore{n.store}.Get(storeKey)
	if err != nil || n.corruption != nil {
		return
	}
	n.w.count("undecodable entry", spaceNames[core.Space(storeKey[0])])
	if misplace {
		storeKey = bytes.Clone(storeKey)
		storeKey[1+n.w.rng.IntN(8)] ^= 1 << n.w.rng.IntN(8)
	} else {
		value = slices.Concat(garbage, value)
	}
	n.w.trace("garbled", n.id, uint64(storeKey[0]), storeKey)
	before, only := copyOf(n.store), n.harm() == 0 || n.onlyGarbled
	n.plant([]core.Op{{Key: storeKey, Value: value}})
	n.w.history.recordLosses(n, diskLoss, before, n.store)
	n.garbled = append(slices.DeleteFunc(n.garbled, func(k []byte) bool { return bytes.Equal(k, storeKey) }), storeKey)
	if !isDerived(storeKey) {
		n.suffer(corrupted)
		n.onlyGarbled = only
	}
}

var spaceNames = map[core.Space]string{
	core.SpaceData: "record", core.SpaceRegister: "register", core.SpaceHint: "hint", core.SpaceVersion: "version", core.SpaceDigest: "digest",
}

// plant durably stores entries that the node has not written.
func (n *node) plant(ops []core.Op) {
	observer := n.store.OnChange
	n.store.OnChange = nil
	mustNot(n.store.Apply(ops, core.SyncLater))
	n.store.Flush()
	n.store.OnChange = observer
}

// garbledIn returns the keys of the undecodable entries on one of the node's disks.
func (n *node) garbledIn(disk core.Store) [][]byte {
	return slices.DeleteFunc(slices.Clone(n.garbled), func(storeKey []byte) bool {
		value, _ := disk.Get(storeKey) // a missing entry is not garbled
		return !isGarbled(storeKey, value)
	})
}

// hasGarbledData reports whether a record, a register or a hint is undecodable, or would be after a
// crash.
func (n *node) hasGarbledData() bool {
	isData := func(storeKey []byte) bool { return !isDerived(storeKey) }
	return slices.ContainsFunc(n.garbled, isData) && slices.ContainsFunc(slices.Concat(n.garbledIn(n.store), n.garbledIn(n.store.Crash(0))), isData)
}

// isGarbledElsewhere reports whether the node's only harms are undecodable entries of other tokens.
func (n *node) isGarbledElsewhere(key []byte) bool { return n.onlyGarbled && !n.wasGarbledAt(key) }

// keysInHealing returns the keys that the node has quarantined because of an undecodable entry.
// Healing replaces their records with those of the other owners. The damage thus also costs the
// node's copy of a write that it has stored between the fault and the quarantine.
func (n *node) keysInHealing() [][]byte {
	if n.process == nil || len(n.garbled) == 0 {
		return nil
	}
	lost := n.process.Store().(*damage.Guard).Lost().Records
	return slices.DeleteFunc(slices.Clone(n.w.keys), func(key []byte) bool { return !lost.Has(key) || !n.wasGarbledAt(key) })
}

// wasGarbledAt reports whether a record or a register with the token of key has been undecodable.
func (n *node) wasGarbledAt(key []byte) bool {
	return slices.ContainsFunc(n.garbled, func(storeKey []byte) bool {
		token, _, _, err := core.ParseKey(storeKey[:1], storeKey)
		return err == nil && !isDerived(storeKey) && token == ring.TokenOf(key).Hi
	})
}

// ungarble restores the undecodable entries in a copy of the node's store.
func (n *node) ungarble(disk *storetest.Mem) {
	for _, storeKey := range n.garbledIn(disk) {
		value := bytes.TrimPrefix(must(disk.Get(storeKey)), garbage)
		mustNot(disk.Apply([]core.Op{{Key: storeKey, Value: value, Delete: isMisplaced(storeKey)}}, core.SyncLater))
	}
}

// readGarbled lets the node find its undecodable entries once the faults have ended, as a client or
// the periodic repair eventually would. The node must find hints and digests by itself.
func (p *process) readGarbled() {
	for _, storeKey := range p.n.garbledIn(p.n.store) {
		if token, _, _, err := core.ParseKey(storeKey[:1], storeKey); err == nil && p.w.healing {
			for _, content := range []core.Content{core.ListVersions, core.ListRecords, core.ListRegisters} {
				_, _ = p.Data.Keys(&core.KeysRequest{First: token, Last: token, Content: content, Limit: math.MaxInt}) // the replica reports the entry
			}
		}
	}
}

// hasGarbledVersion reports whether readGarbled has an entry of the index left to find.
func (n *node) hasGarbledVersion() bool {
	return slices.ContainsFunc(n.garbledIn(n.store), func(storeKey []byte) bool { return storeKey[0] == byte(core.SpaceVersion) })
}

// checkAnswer checks the result of a request for a key of the node's own replica. Among undecodable
// entries, only the key's own record and register may make it fail. A read must also succeed on a
// full disk, and while only the ranges of other keys are corrupt.
func (p *process) checkAnswer(key []byte, hintFor uint64, writes bool, err error) {
	n := p.n
	if err == nil || hintFor != 0 {
		return
	}
	guard := p.Store().(*damage.Guard)
	isOwn := func(storeKey []byte) bool {
		return !isDerived(storeKey) && bytes.Equal(storeKey, core.HeadKey(storeKey[:1], ring.TokenOf(key).Hi, key))
	}
	switch {
	case errors.Is(err, core.ErrDiskFull), errors.Is(err, storetest.ErrFull):
		if !writes || n.space < reserveOnly {
			p.w.history.violation(p.w, "%q: %s has failed a request, although it has the space for it: %v", key, n.name(), err)
		}
	case errors.Is(err, core.ErrRefused) && !errors.Is(err, core.ErrDamaged):
	case guard.Suspended(), n.corruption != nil && (writes || n.corruption.meets(key)):
	case guard.Lost().Registers.Has(key), guard.Lost().Records.Has(key), slices.ContainsFunc(n.garbledIn(n.store), isOwn):
	default:
		p.w.history.violation(p.w, "%q: %s has failed a request, although the key's record and register are intact: %v", key, n.name(), err)
	}
}

// decodableStore hides the undecodable entries of a store.
type decodableStore struct{ core.Store }

func (s decodableStore) Get(key []byte) ([]byte, error) {
	value, err := s.Store.Get(key)
	if isGarbled(key, value) {
		return nil, core.ErrNotFound
	}
	return value, err
}

func (s decodableStore) Scan(lower, upper []byte, visit func(key, value []byte) error) error {
	return s.Store.Scan(lower, upper, func(key, value []byte) error {
		if isGarbled(key, value) {
			return nil
		}
		return visit(key, value)
	})
}
