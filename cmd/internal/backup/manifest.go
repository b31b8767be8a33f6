package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

const (
	formatVersion = 3 // 4 is encryptedFormat
	// shardCount is part of the format. A shard is the unit of parallelism, and of resuming a
	// restore.
	shardCount  = 32
	shardTokens = 1 << 64 / shardCount // in the upper 64 bits of tokens

	manifestDir                   = "manifests"
	completeSuffix, partialSuffix = ".json", ".partial"
)

// State says whether a backup can be restored.
type State string

// The states of a backup. Only Verify reads enough to find all damage.
const (
	Complete   State = "complete"
	Incomplete State = "incomplete" // in progress or interrupted
	Damaged    State = "damaged"
	Locked     State = "locked" // the keyring lacks its key
)

// Info describes a backup. It is stored as JSON.
type Info struct {
	// ID starts with the start time, unless a clock was wrong. IDs sort by age.
	ID        string    `json:"id"`
	State     State     `json:"state"`
	ClusterID string    `json:"cluster_id"`
	Start     time.Time `json:"start,omitzero"` // by the cluster's clock
	End       time.Time `json:"end,omitzero"`
	Keys      int64     `json:"keys"`
	// Bytes is the size of the records before compression. StoredBytes is the size of the chunks
	// that the backup needs, and NewBytes of those that it wrote itself.
	Bytes       int64 `json:"bytes"`
	StoredBytes int64 `json:"stored_bytes"`
	NewBytes    int64 `json:"new_bytes"`
	// Unavailable lists the nodes that failed to answer during the backup.
	Unavailable []string `json:"unavailable,omitempty"`
	// MayLackHintedWrites means that so many nodes were unavailable that the backup may lack QUORUM
	// writes that a fallback helped to acknowledge.
	MayLackHintedWrites bool `json:"may_lack_hinted_writes,omitempty"`
	// EncryptionKey holds the last characters of the public key, if the backup is encrypted.
	EncryptionKey string `json:"encryption_key,omitempty"`
	// Problems describes the damage if State is Damaged, and otherwise a key that is missing.
	Problems []string `json:"problems,omitempty"`
}

// manifest lists the content of a backup.
type manifest struct {
	Format int `json:"format"`
	Info
	Namespaces   []namespace       `json:"namespaces"`
	VersionFloor uint64            `json:"version_floor"`
	Shards       [shardCount]shard `json:"shards"`

	secret *secretKey // encrypts the manifest and all of its chunks
}

// setKey sets the key of m and of its chunks.
func (m *manifest) setKey(k *secretKey) {
	m.secret = k
	for _, s := range m.Shards {
		for _, layer := range s.Layers {
			for i := range layer {
				layer[i].secret = k
			}
		}
	}
}

// namespace is a namespace of the cluster at the end of the backup.
type namespace struct {
	distrib.Namespace
	Generation uint64 `json:",omitempty"`
}

// order returns the order of the keys in the layers of m.
func (m *manifest) order() keyOrder {
	if m.Format < 3 {
		return fullTokenOrder
	}
	return exportOrder
}

// shard holds the keys of one token range. Keys and Bytes describe its merged layers.
type shard struct {
	Layers [][]chunk `json:"layers"`
	Keys   int64     `json:"keys"`
	Bytes  int64     `json:"bytes"`
	// NamespaceKeys counts the keys of each namespace, by label. Formats 1 and 2 lack it.
	NamespaceKeys map[string]int64 `json:"namespace_keys,omitempty"`
}

// count adds a record, or its entry in an index, to the totals of s.
func (s *shard) count(r *api.BackupRecord) {
	s.Keys++
	s.Bytes += recordBytes(r)
	if label, _ := parseStoredKey(r.Key); len(label) > 0 {
		if s.NamespaceKeys == nil {
			s.NamespaceKeys = map[string]int64{}
		}
		s.NamespaceKeys[string(label)]++
	}
}

// chunks returns the chunks of all layers of all shards, and their indexes.
func (m *manifest) chunks() (all []chunk) {
	for _, s := range m.Shards {
		for _, c := range slices.Concat(s.Layers...) {
			all = append(all, c)
			if c.hasIndex() {
				all = append(all, c.index())
			}
		}
	}
	return all
}

// listManifests returns the manifests in store, oldest first, with one entry for each ID.
func listManifests(ctx context.Context, store Store) (refs []manifestRef, err error) {
	files, err := store.List(ctx, manifestDir)
	names := slices.Sorted(maps.Keys(files)) // a complete manifest precedes the partial one that it replaced
	for _, name := range names {
		id, complete := strings.CutSuffix(name, completeSuffix)
		if !complete {
			id = strings.TrimSuffix(name, partialSuffix)
		}
		if id != name && !strings.HasPrefix(name, ".") && (len(refs) == 0 || refs[len(refs)-1].id != id) {
			refs = append(refs, manifestRef{id, complete})
		}
	}
	return refs, err
}

// List returns the backups in store, oldest first. It reads no chunks, so it reports only damaged
// manifests and the damage that has been marked.
func List(ctx context.Context, store Store, keys Keyring) ([]Info, error) {
	marks, err := listDamageMarks(ctx, store)
	if err != nil {
		return nil, err
	}
	return listBackups(ctx, store, keys, marks)
}

// info describes the backup. A complete backup is damaged if one of its chunks has a mark in marks.
func (m *manifest) info(marks map[string]bool) Info {
	info := m.Info
	if m.State != Complete {
		return info
	}
	for _, c := range m.chunks() {
		if marks[c.damageMark()] {
			info.State = Damaged
			info.Problems = append(info.Problems, c.name()+" has failed a verification")
		}
	}
	return info
}

// listBackups is like List, but takes the damage marks from the caller. If marks is nil, a backup
// is Damaged only if its manifest is.
func listBackups(ctx context.Context, store Store, keys Keyring, marks map[string]bool) (list []Info, err error) {
	refs, err := listManifests(ctx, store)
	for _, ref := range refs {
		switch m, err := ref.load(ctx, store, keys); {
		case err == nil:
			list = append(list, m.info(marks))
		case errors.Is(err, ErrDamaged) && !ref.complete:
			list = append(list, Info{ID: ref.id, State: Incomplete})
		case errors.Is(err, ErrEncryptionKey) && !ref.complete:
			list = append(list, Info{ID: ref.id, State: Incomplete, Problems: []string{err.Error()}})
		case errors.Is(err, ErrEncryptionKey):
			list = append(list, Info{ID: ref.id, State: Locked, Problems: []string{err.Error()}})
		case errors.Is(err, ErrDamaged):
			list = append(list, Info{ID: ref.id, State: Damaged, Problems: []string{err.Error()}})
		case !errors.Is(err, fs.ErrNotExist): // a concurrent Create removes partial manifests
			return nil, err
		}
	}
	return list, err
}

// checkUnlocked returns an error that matches ErrEncryptionKey if the key of a backup in list is
// missing, even of an incomplete one.
func checkUnlocked(list []Info) error {
	for _, b := range slices.Backward(list) {
		if b.State != Damaged && len(b.Problems) > 0 {
			return &describedError{ErrEncryptionKey, b.Problems[0]}
		}
	}
	return nil
}

// finished returns the backups that Create has finished, oldest first, or only the one with the
// given ID. The error matches ErrNoBackup if there is none.
func finished(ctx context.Context, store Store, keys Keyring, id string) ([]Info, error) {
	list, err := listBackups(ctx, store, keys, nil)
	if err != nil {
		return nil, err
	}
	list = slices.DeleteFunc(list, func(b Info) bool { return id != "" && b.ID != id })
	switch {
	case len(list) == 0 && id != "":
		return nil, fmt.Errorf("%w: %s has no backup %q", ErrNoBackup, store, id)
	case len(list) == 0:
		return nil, fmt.Errorf("%w: %s has no backups of a cluster", ErrNoBackup, store)
	}
	last := list[len(list)-1].ID
	if list = slices.DeleteFunc(list, func(b Info) bool { return b.State == Incomplete }); len(list) == 0 {
		return nil, fmt.Errorf("%w: backup %s in %s is incomplete", ErrNoBackup, last, store)
	}
	return list, nil
}
