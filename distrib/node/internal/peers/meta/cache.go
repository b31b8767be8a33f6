package meta

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"math"
	"os"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// Cache wraps a MetaStore and saves the latest topology from Load or Watch in a file, so that a
// node can start while the store is unavailable.
//
// The file has one line with eight hex digits, followed by JSON. The digits are the CRC-32C of the
// JSON. The file is replaced atomically, so a crash leaves either the old or the new contents.
type Cache struct {
	core.MetaStore // the underlying store; Close closes it
	path           string

	mu    sync.Mutex // guards the fields below and the file
	last  cacheFile
	stale error
}

// cacheFile is the JSON in the cache file. The field names are stored.
type cacheFile struct {
	Revision int64
	Topology *core.Topology
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// OpenCache returns a Cache of store that uses the file at path, which need not exist. It renames a
// corrupt file to path.damaged and starts empty.
func OpenCache(store core.MetaStore, path string) (*Cache, error) {
	c := &Cache{MetaStore: store, path: path}
	b, err := vfs.ReadExpendable(vfs.OS(nil), path, math.MaxInt64)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return c, nil
	case err != nil:
		return nil, fmt.Errorf("read the cached topology: %w", err)
	}
	if c.last, err = decodeCacheFile(b); err != nil {
		c.last = cacheFile{}
		if err := os.Rename(path, path+".damaged"); err != nil {
			return nil, fmt.Errorf("rename the corrupt topology cache file: %w", err)
		}
	}
	return c, nil
}

// CheckCached returns an error if the cache file at path is corrupt.
func CheckCached(path string) (err error) {
	if b, readErr := vfs.ReadExpendable(vfs.OS(nil), path, math.MaxInt64); readErr == nil {
		_, err = decodeCacheFile(b)
	}
	return err
}

// ReadCached returns the topology in the cache file at path, or nil if the file is missing,
// unreadable or corrupt.
func ReadCached(path string) *core.Topology {
	if b, err := os.ReadFile(path); err == nil {
		if s, err := decodeCacheFile(b); err == nil {
			return s.Topology
		}
	}
	return nil
}

// cachedVersion returns the version of the topology in the cache file at path, even if this release
// cannot decode the rest. It returns 0 if the file is missing or unreadable.
func cachedVersion(path string) uint32 {
	var file struct{ Topology *struct{ Version uint32 } }
	if b, err := os.ReadFile(path); err != nil || unmarshalChecked(b, &file) != nil || file.Topology == nil {
		return 0
	}
	return max(file.Topology.Version, version.Unnumbered)
}

// Stale returns the error that the underlying store gave to the most recent Load. It returns nil if
// that Load reached the store.
func (c *Cache) Stale() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.stale
}

// Load returns the store's topology. If the store fails, Load returns the cached topology and Stale
// reports the failure.
//
// Load returns an error if a topology is cached and the store is empty or belongs to another
// cluster. Creating a new cluster at that point would orphan the node's data.
func (c *Cache) Load(ctx context.Context) (*core.Topology, int64, error) {
	t, revision, err := c.MetaStore.Load(ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stale = err
	last := c.last
	switch {
	case err != nil && last.Revision == 0:
		return nil, 0, fmt.Errorf("no topology is cached in %s: %w", c.path, err)
	case err != nil:
		t, err := clone(last.Topology)
		return t, last.Revision, err
	case revision == 0 && last.Revision != 0:
		return nil, 0, fmt.Errorf("the metadata store is empty, but %s has epoch %d of cluster %s: check the etcd endpoints, or run kvctl cluster recover",
			c.path, last.Topology.Epoch, last.Topology.ClusterID)
	case revision == 0:
		return nil, 0, nil
	}
	return t, revision, c.save(t, revision)
}

// Watch implements core.MetaStore. It ignores topologies of other clusters. If it cannot write a
// topology to the file, it still calls changed, and the next Load retries the write and reports the
// error.
func (c *Cache) Watch(ctx context.Context, changed func(*core.Topology, int64)) {
	c.MetaStore.Watch(ctx, func(t *core.Topology, revision int64) {
		c.mu.Lock()
		err := c.save(t, revision)
		c.mu.Unlock()
		if !errors.Is(err, core.ErrOtherCluster) {
			changed(t, revision)
		}
	})
}

// Save caches a topology that did not come from Load or Watch, unless a newer one is cached.
func (c *Cache) Save(t *core.Topology) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.save(t, 1) // below every revision of etcd
}

// save writes t to the file if it is newer than the cached topology. c.mu must be held.
func (c *Cache) save(t *core.Topology, revision int64) error {
	if c.last.Revision != 0 && c.last.Topology.ClusterID != t.ClusterID {
		return fmt.Errorf("%w: the metadata store belongs to cluster %s, but %s belongs to cluster %s: check the etcd endpoints",
			core.ErrOtherCluster, t.ClusterID, c.path, c.last.Topology.ClusterID)
	}
	// Revisions start again in a store that a forced recovery has created.
	if c.last.Revision != 0 && cmp.Or(cmp.Compare(t.Epoch, c.last.Topology.Epoch), cmp.Compare(revision, c.last.Revision)) <= 0 {
		return nil
	}
	own, err := clone(t) // the caller may modify t
	if err != nil {
		return err
	}
	next := cacheFile{Revision: revision, Topology: own}
	if err := vfs.WriteFileAtomic(c.path, encodeCacheFile(next)); err != nil {
		return fmt.Errorf("write topology epoch %d to the cache file: %w", t.Epoch, err)
	}
	c.last = next
	return nil
}

func clone(t *core.Topology) (*core.Topology, error) {
	b, err := encode(t)
	if err != nil {
		return nil, err
	}
	return decode(b)
}

func encodeCacheFile(s cacheFile) []byte {
	b, _ := json.Marshal(s) // cannot fail: the topology was decoded from JSON
	return append(fmt.Appendf(nil, "%08x\n", crc32.Checksum(b, castagnoli)), b...)
}

// unmarshalChecked verifies the checksum of a cache file and decodes its JSON.
func unmarshalChecked(b []byte, to any) error {
	if len(b) < 9 || string(b[:9]) != fmt.Sprintf("%08x\n", crc32.Checksum(b[9:], castagnoli)) {
		return errors.New("checksum mismatch")
	}
	return json.Unmarshal(b[9:], to)
}

func decodeCacheFile(b []byte) (s cacheFile, err error) {
	if err = unmarshalChecked(b, &s); err == nil && (s.Topology == nil || s.Revision <= 0) {
		err = errors.New("the file contains no topology")
	}
	return s, err
}
