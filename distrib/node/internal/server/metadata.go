package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// checkCluster returns an error that wraps core.ErrOtherCluster if t is not of the view's cluster.
// v may be nil.
func (v *View) checkCluster(t *core.Topology) error {
	if v != nil && v.Topology.ClusterID != t.ClusterID {
		return fmt.Errorf("%w: the topology belongs to cluster %s, but this node belongs to cluster %s: check the etcd endpoints",
			core.ErrOtherCluster, t.ClusterID, v.Topology.ClusterID)
	}
	return nil
}

// CheckStored returns an error if t, the contents of the metadata store, is nil, belongs to another
// cluster or is older than v. v may be nil. The caller must obtain it before reading the store.
//
// A node must not change a topology that is older than one it has seen. The successors would reuse
// epochs, and the other nodes would eventually adopt one with obsolete members.
func (v *View) CheckStored(t *core.Topology) error {
	if t == nil {
		return errors.New("the metadata store is empty: check the etcd endpoints, or run kvctl cluster recover")
	}
	if err := v.checkCluster(t); err != nil {
		return err
	}
	if v != nil && t.Epoch < v.Topology.Epoch {
		return fmt.Errorf("the metadata store has epoch %d, but this node has seen epoch %d: if etcd was restored from an old copy, run kvctl cluster recover",
			t.Epoch, v.Topology.Epoch)
	}
	return nil
}

// checkedMetadata is the metadata store as the writers of the topology see it.
type checkedMetadata struct {
	Metadata
	view func() *View
}

func (s *Server) checkedMetadata() checkedMetadata { return checkedMetadata{s.opts.Metadata, s.View} }

// Load fails if View.CheckStored rejects the topology.
func (m checkedMetadata) Load(ctx context.Context) (*core.Topology, int64, error) {
	v := m.view()
	t, revision, err := m.Metadata.Load(ctx)
	if err != nil {
		return nil, 0, err
	}
	if err := v.CheckStored(t); err != nil {
		return nil, 0, cmp.Or(m.Stale(), err) // during an outage, t is only the cached topology
	}
	return t, revision, nil
}

// adoptingMetadata makes the node adopt each topology that the rebalancer reads or writes. The
// rebalancer refuses peers that lack its epoch, and they fetch the topology from the node's view.
// The watch alone would not update that view if the store failed just after a read or write.
type adoptingMetadata struct {
	checkedMetadata
	adopt func(t *core.Topology, revision int64)
}

func (m adoptingMetadata) Load(ctx context.Context) (*core.Topology, int64, error) {
	t, revision, err := m.checkedMetadata.Load(ctx)
	if err == nil {
		m.adopt(t, 0) // during an outage, t is only the cached topology
	}
	return t, revision, err
}

func (m adoptingMetadata) Update(ctx context.Context, t *core.Topology, revision int64) (int64, error) {
	revision, err := m.checkedMetadata.Update(ctx, t, revision)
	if err == nil {
		m.adopt(t, revision)
	}
	return revision, err
}

// UpdateTopology replaces the stored topology t with next(t) and updates the node's view. next
// returns nil if no change is needed. If another node changes the topology concurrently,
// UpdateTopology calls next again. It fails if the store is unavailable, if View.CheckStored
// rejects its contents, or if next reuses the name of a namespace too early; see drops.go.
func (s *Server) UpdateTopology(ctx context.Context, next func(t *core.Topology) *core.Topology) error {
	store := s.checkedMetadata()
	for {
		t, revision, err := store.Load(ctx)
		if err == nil {
			err = store.Stale()
		}
		if err != nil {
			return err
		}
		to := next(t)
		if to == nil {
			return s.setView(t, revision)
		}
		if err := s.checkReuse(ctx, t, to); err != nil {
			return err
		}
		revision, err = store.Update(ctx, to, revision)
		switch {
		case err == nil:
			return s.setView(to, revision)
		case !errors.Is(err, core.ErrTopologyChanged):
			return err
		}
	}
}
