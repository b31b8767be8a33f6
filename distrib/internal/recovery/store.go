package recovery

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
)

// Identity is whose a store is.
type Identity struct {
	ClusterID string
	ID        uint64
	Name      string
}

// StoredState is what a store says of the node when it is opened.
type StoredState struct {
	Identity      *Identity // nil: nobody's yet
	Incarnation   uint64    // of its last start
	Epoch         uint64    // the last that it had; 0: none
	CleanShutdown bool      // it was closed
	SyncedWrites  bool      // then a write was synced before it counted
	Rebuild       Rebuild   // it was being refilled
}

func metaKey(name string) []byte { return append([]byte{byte(core.SpaceMeta)}, name...) }

var (
	identityKey = metaKey("self")
	cleanKey    = metaKey("clean")
	rebuildKey  = metaKey("refill")
	syncedKey   = metaKey("synced")
)

// peerIncarnationKey is where the last run of another node is kept.
func peerIncarnationKey(node uint64) []byte {
	return binary.BigEndian.AppendUint64(metaKey("run/"), node)
}

// Inspect reads what a store says of its node.
func Inspect(s core.Store) (f StoredState, err error) {
	b, err := get(s, identityKey)
	if err == nil && b != nil {
		f.Identity = &Identity{}
		err = json.Unmarshal(b, f.Identity)
	}
	if err != nil {
		return f, fmt.Errorf("whose the store is: %w", err)
	}
	if f.Incarnation, err = replica.LastIncarnation(s); err != nil {
		return f, err
	}
	if f.Epoch, err = getUint64(s, fenceKey); err != nil {
		return f, err
	}
	if b, err = get(s, cleanKey); err != nil {
		return f, err
	}
	f.CleanShutdown = b != nil
	if b, err = get(s, syncedKey); err != nil {
		return f, err
	}
	f.SyncedWrites = b != nil
	if b, err = get(s, rebuildKey); err != nil {
		return f, err
	}
	f.Rebuild = Rebuild(b)
	return f, nil
}

// getUint64 returns what is kept in 8 bytes, 0 where there is nothing.
func getUint64(s core.Store, key []byte) (uint64, error) {
	b, err := get(s, key)
	if err != nil || len(b) != 8 {
		return 0, err
	}
	return binary.BigEndian.Uint64(b), nil
}

// get returns nil where there is nothing.
func get(s core.Store, key []byte) ([]byte, error) {
	b, err := s.Get(key)
	if errors.Is(err, core.ErrNotFound) {
		return nil, nil
	}
	return b, err
}

// setOp is that of a key; nil deletes it.
func setOp(key, value []byte) core.Op {
	return core.Op{Key: key, Value: value, Delete: value == nil}
}

// setDurably changes one key.
func setDurably(s core.Store, key, value []byte) error {
	return s.Apply([]core.Op{setOp(key, value)}, core.SyncNow)
}

// MarkStarted notes what a start after a crash of this run must know, as one change and before the run has its number: a store
// that has one says whose it is, and whether it lacks something. One that is new and lacks all has lost its registers too.
func MarkStarted(s core.Store, id Identity, rebuild Rebuild, sync core.Sync) error {
	b, err := json.Marshal(id)
	if err != nil {
		return err
	}
	var synced []byte
	if sync == core.SyncNow {
		synced = []byte{1}
	}
	ops := []core.Op{setOp(identityKey, b), setOp(cleanKey, nil), setOp(syncedKey, synced), setOp(rebuildKey, rebuild.bytes())}
	before, err := get(s, identityKey)
	if err != nil {
		return err
	}
	if before == nil && rebuild == RebuildFromAll {
		ops = append(ops, setOp(rejoinEpochKey, epochBytes(lostEpoch)))
	}
	if err := s.Apply(ops, core.SyncNow); err != nil {
		return fmt.Errorf("note that a run begins: %w", err)
	}
	return nil
}

// MarkRebuild notes whether the node may lack something.
func MarkRebuild(s core.Store, r Rebuild) error {
	if err := setDurably(s, rebuildKey, r.bytes()); err != nil {
		return fmt.Errorf("note that the node is refilled: %w", err)
	}
	return nil
}

// MarkClean notes that the run has ended in order. when is for people.
func MarkClean(s core.Store, when string) error { return setDurably(s, cleanKey, []byte(when)) }

// PeerIncarnation is the last run of another node as s has it.
func PeerIncarnation(s core.Store, node uint64) (uint64, error) {
	return getUint64(s, peerIncarnationKey(node))
}

// RecordPeerIncarnation notes the run of another node, unless a later one is known.
func RecordPeerIncarnation(s core.Store, node, incarnation uint64) error {
	known, err := PeerIncarnation(s, node)
	if err != nil || known >= incarnation {
		return err
	}
	return setDurably(s, peerIncarnationKey(node), binary.BigEndian.AppendUint64(nil, incarnation))
}
