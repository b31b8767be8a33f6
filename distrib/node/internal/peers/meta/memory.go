// Package meta stores the cluster metadata, that is, the topology. It implements core.MetaStore on
// etcd and in memory, and provides an on-disk cache for either.
//
//	store, err := meta.Open(ctx, meta.Options{Dir: metaDir, Name: name, Seeds: seeds})
//	cache, err := meta.OpenCache(store, filepath.Join(dir, "topology"))
//	t, revision, err := cache.Load(ctx) // falls back to the file if etcd is unavailable
//
// The topology is one JSON value, which is replaced as a whole by a compare-and-swap on its
// revision.
//
// etcd is either external or embedded in the nodes. An embedded etcd runs on one node, or on three
// once the cluster has that many. Each node calls Store.Reconcile periodically to add or remove its
// own member. A member's directory contains a JSON file with its name, URLs and initial cluster,
// and etcd's data directory. See member.go, and redirect.go for how a member changes its address.
//
// All types are safe for concurrent use, except that calls to Reconcile, Release, MoveAside,
// Endpoints and Close on one Store must not overlap.
package meta

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// maxTopologyBytes limits the encoded topology. etcd accepts at most 1.5 MiB per request.
const maxTopologyBytes = 1 << 20

// Memory is an in-memory core.MetaStore that the nodes in one process can share. Close does
// nothing, so each of them may call it.
type Memory struct {
	mu       sync.Mutex
	value    []byte
	revision int64
	down     bool
	changed  chan struct{} // closed and replaced whenever a field above changes
}

var _ core.MetaStore = (*Memory)(nil)

// NewMemory returns an empty store.
func NewMemory() *Memory { return &Memory{changed: make(chan struct{})} }

// SetDown simulates an outage. While down is true, Load and Update fail with core.ErrMetaDown and
// watchers receive nothing.
func (m *Memory) SetDown(down bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.down = down
	m.wake()
}

// Load implements core.MetaStore.
func (m *Memory) Load(ctx context.Context) (*core.Topology, int64, error) {
	m.mu.Lock()
	value, revision, down := m.value, m.revision, m.down
	m.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return nil, 0, err
	}
	if down {
		return nil, 0, core.ErrMetaDown
	}
	if revision == 0 {
		return nil, 0, nil
	}
	t, err := decode(value)
	return t, revision, err
}

// Update implements core.MetaStore.
func (m *Memory) Update(ctx context.Context, t *core.Topology, revision int64) (int64, error) {
	value, err := encode(t)
	if err != nil {
		return 0, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case ctx.Err() != nil:
		return 0, ctx.Err()
	case m.down:
		return 0, core.ErrMetaDown
	case revision != m.revision:
		return 0, core.ErrTopologyChanged
	}
	m.value = value
	m.revision++
	m.wake()
	return m.revision, nil
}

// Watch implements core.MetaStore.
func (m *Memory) Watch(ctx context.Context, changed func(*core.Topology, int64)) {
	var seen int64
	for ctx.Err() == nil {
		m.mu.Lock()
		wait := m.changed
		m.mu.Unlock()
		if t, revision, err := m.Load(ctx); err == nil && revision > seen {
			seen = revision
			changed(t, revision)
		}
		select {
		case <-wait:
		case <-ctx.Done():
		}
	}
}

// Close implements core.MetaStore.
func (m *Memory) Close() error { return nil }

func (m *Memory) wake() {
	close(m.changed)
	m.changed = make(chan struct{})
}

func encode(t *core.Topology) ([]byte, error) {
	b, err := json.Marshal(t)
	if err == nil && len(b) > maxTopologyBytes {
		err = fmt.Errorf("encode topology: %d members take %d bytes, the limit is %d", len(t.Members), len(b), maxTopologyBytes)
	}
	if err != nil {
		return nil, err
	}
	return withChecksum(b), nil
}

// decode refuses a topology of a later version, whose new fields an update would drop.
func decode(b []byte) (*core.Topology, error) {
	var head struct{ Version uint32 }
	if json.Unmarshal(b, &head) == nil && head.Version > version.Supported().Max {
		return nil, version.Supported().Check("the cluster's metadata", head.Version)
	}
	t := new(core.Topology)
	if err := cmp.Or(json.Unmarshal(b, t), verifyChecksum(b)); err != nil {
		return nil, fmt.Errorf("decode the stored topology (%d bytes): %w", len(b), err)
	}
	return t, nil
}
