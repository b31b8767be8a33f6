package recovery

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

// Identity names the node that a store belongs to. It is stored as JSON, so the field names must
// not change.
type Identity struct {
	ClusterID string
	ID        uint64
	Name      string
}

// StoredState is the information that a store holds about its node's previous incarnation.
type StoredState struct {
	ReplicaState
	Identity      *Identity // nil if no node has used the store
	Incarnation   uint64    // the last incarnation that started
	Epoch         uint64    // the persisted epoch fence, or 0
	HandOff       uint64    // the epoch of the latest MarkHandOff, or 0
	CleanShutdown bool      // that incarnation shut down cleanly
	SyncedWrites  bool      // it was configured to fsync each write before acknowledging it
	Removed       bool      // see MarkRemoved
	Stale         bool      // see MarkStale
}

func metaKey(name string) []byte { return append([]byte{byte(core.SpaceMeta)}, name...) }

// The strings in these keys are stored names and must not change.
var (
	identityKey = metaKey("self")
	cleanKey    = metaKey("clean")
	rebuildKey  = metaKey("refill")
	syncedKey   = metaKey("synced")
)

// peerIncarnationKey returns the key that holds another node's last known incarnation. "run/" is
// the stored name.
func peerIncarnationKey(node uint64) []byte {
	return binary.BigEndian.AppendUint64(metaKey("run/"), node)
}

var handOffKey = metaKey("hand-off")

// MarkHandOff durably records that the node has handed off the ranges that it lost in a topology
// change. epoch is core.HandOff.Stage.
func MarkHandOff(s core.Store, epoch uint64) error {
	return core.SyncTwice(s, setOp(handOffKey, epochBytes(epoch)))
}

// Inspect reads the StoredState from s.
func Inspect(s core.Store) (f StoredState, err error) {
	b, err := get(s, identityKey)
	if err == nil && b != nil {
		f.Identity = &Identity{}
		err = json.Unmarshal(b, f.Identity)
	}
	if err != nil {
		return f, fmt.Errorf("read the node identity from the store: %w", err)
	}
	if f.Incarnation, err = replica.LastIncarnation(s); err != nil {
		return f, err
	}
	if f.Epoch, err = getUint64(s, fenceKey); err != nil {
		return f, err
	}
	if f.RejoinEpoch, err = getUint64(s, rejoinEpochKey); err != nil {
		return f, err
	}
	if f.HandOff, err = getUint64(s, handOffKey); err != nil {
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
	err = f.inspectLoss(s)
	return f, err
}

// getUint64 returns the 8-byte big-endian value of key, or 0 if the key is missing or its value has
// another length.
func getUint64(s core.Store, key []byte) (uint64, error) {
	b, err := get(s, key)
	if err != nil || len(b) != 8 {
		return 0, err
	}
	return binary.BigEndian.Uint64(b), nil
}

// get returns the value of key, or nil if the key is missing.
func get(s core.Store, key []byte) ([]byte, error) {
	b, err := s.Get(key)
	if errors.Is(err, core.ErrNotFound) {
		return nil, nil
	}
	return b, err
}

// setOp returns an operation that sets key to value, or deletes key if value is nil.
func setOp(key, value []byte) core.Op {
	return core.Op{Key: key, Value: value, Delete: value == nil}
}

// setDurably applies setOp(key, value) and waits for the fsync.
func setDurably(s core.Store, key, value []byte) error {
	return s.Apply([]core.Op{setOp(key, value)}, core.SyncNow)
}

// MarkStarted allocates an incarnation above floor, and durably records the state that the next
// start needs if this incarnation crashes. It does both atomically, because a store with only an
// identity would count as an old copy.
//
// If the store is new and needs RebuildFromAll, MarkStarted also marks the registers as lost.
func MarkStarted(s core.Store, id Identity, rebuild Rebuild, sync core.Sync, floor uint64) (*replica.ActorEpochs, error) {
	b, err := json.Marshal(id)
	if err != nil {
		return nil, err
	}
	var synced []byte
	if sync == core.SyncNow {
		synced = []byte{1}
	}
	ops := []core.Op{setOp(identityKey, b), setOp(cleanKey, nil), setOp(syncedKey, synced), setOp(rebuildKey, rebuild.bytes())}
	before, err := get(s, identityKey)
	if err != nil {
		return nil, err
	}
	if before == nil && rebuild == RebuildFromAll {
		ops = append(ops, setOp(rejoinEpochKey, epochBytes(lostEpoch)))
	}
	return replica.NextIncarnation(s, floor, ops...)
}

// MarkClean durably records a clean shutdown. The timestamp, when, is only informational and must
// not be empty.
func MarkClean(s core.Store, when string) error { return setDurably(s, cleanKey, []byte(when)) }

// PeerIncarnation returns the last incarnation of another node that s has recorded, or 0.
func PeerIncarnation(s core.Store, node uint64) (uint64, error) {
	return getUint64(s, peerIncarnationKey(node))
}

// RecordPeerIncarnation durably records another node's incarnation, unless s already has a later
// one.
func RecordPeerIncarnation(s core.Store, node, incarnation uint64) error {
	known, err := PeerIncarnation(s, node)
	if err != nil || known >= incarnation {
		return err
	}
	return core.SyncTwice(s, setOp(peerIncarnationKey(node), binary.BigEndian.AppendUint64(nil, incarnation)))
}
