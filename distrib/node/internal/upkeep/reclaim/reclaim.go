// Package reclaim frees the space of expired values and of dropped namespaces. Each node does that
// by itself, so a node that is down does not delay the others. Package topology reaps the remaining
// versions of deleted and expired keys, which needs all of their holders.
//
//	r := &reclaim.Reclaimer{Store: store, Data: data, ...}
//	err := r.DropExpired(ctx) // call each method periodically
//
// The code must follow the rules of package sched. The methods may run concurrently with each
// other, but not with themselves.
package reclaim

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"

	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/hint"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

// Disk is the space that a node's store occupies.
type Disk interface {
	// Full reports whether only the reserved space is left.
	Full() bool
	// OnDelete is called after values have been dropped. If the disk is full, the node then
	// compacts its store.
	OnDelete()
	// Compact reclaims the space of deleted entries now.
	Compact(ctx context.Context) error
}

// Reclaimer frees space on one node. All fields except Disk are required.
type Reclaimer struct {
	Store damage.Store
	Data  *replica.Replica
	Hints *hint.Hints
	Time  *clockoffset.Monitor
	Disk  Disk
	// Topology returns the topology by which Data and Hints recognize orphans.
	Topology func() *core.Topology
	Pacer    transfer.Pacer
	Logger   *slog.Logger
}

// forEachReplica calls do for the hints of each target, and then for the node's own records.
func (r *Reclaimer) forEachReplica(do func(*replica.Replica) error) error {
	if err := r.Hints.ForEachTarget(do); err != nil {
		return err
	}
	return do(r.Data)
}

// DropExpired drops the values that have expired by the cluster's time. It drops nothing while the
// node's clock is skewed or unchecked, or while the node is in a minority. It waits for the
// tolerated clock offset after an expiry, so that no node whose clock is within that offset would
// still return the value.
func (r *Reclaimer) DropExpired(ctx context.Context) error {
	now, err := r.Time.MeasuredByMajority()
	if err != nil {
		return nil // the clock monitor reports the problem
	}
	drop := replica.Drop{Now: now.Earliest.Add(-r.Time.MaxOffset()).UnixMilli(), Pace: r.Pacer.Pace(ctx)}
	if r.Disk != nil {
		drop.KeepSmall, drop.OnDrop = r.Disk.Full(), func(int) { r.Disk.OnDelete() }
	}
	return r.forEachReplica(func(data *replica.Replica) error { return data.Reclaimer.DropExpired(drop) })
}

// BuildIndex completes the index in which DropExpired and reaping find their keys. That reads all
// keys, but is needed only once for a store, and again after a corruption.
func (r *Reclaimer) BuildIndex(ctx context.Context) error {
	return r.Data.Deadlines.Build(r.Pacer.Pace(ctx))
}

// progress is the state of DeleteOrphans. It is stored as JSON.
type progress struct {
	Drops uint64 // the value of core.Topology.NamespaceDrops that the pass covers
	Done  uint64 // has a bit for each finished part of the ring
	Freed int64  // the size of the records that it has deleted
}

var progressKey = append([]byte{byte(core.SpaceMeta)}, "orphans"...)

const (
	// A pass records its progress after each of 2^partBits equal parts of the ring.
	partBits = 6
	// A pass that frees at least 1/compactDivisor of the store ends with a compaction. Ordinary
	// compactions reclaim smaller amounts.
	compactDivisor = 10
)

// DeleteOrphans deletes the keys of the namespaces that have been dropped since its last pass. It
// reads all keys of the node to find them, and resumes after a restart.
func (r *Reclaimer) DeleteOrphans(ctx context.Context) error {
	drops := r.Topology().NamespaceDrops
	p, err := r.loadProgress()
	if err != nil || (drops == 0 && p.Drops == 0) {
		return err
	}
	// After a restart, the cached topology may be older than the last pass. The node then accepts
	// orphans again, so the pass must be repeated.
	if p.Drops != drops {
		p.Drops, p.Done = drops, 0
	}
	var damaged error
	for part := range uint64(1) << partBits {
		if p.Done&(1<<part) != 0 {
			continue
		}
		freed, err := r.deletePart(ctx, part)
		p.Freed += freed
		if errors.Is(err, core.ErrDamaged) { // the part waits until it is healed
			damaged = err
			continue
		}
		if err != nil {
			return err
		}
		p.Done |= 1 << part
		if err := r.saveProgress(p); err != nil {
			return err
		}
	}
	return cmp.Or(r.finishPass(ctx, p), damaged)
}

// deletePart deletes the orphans in one part of the ring, and returns their size.
func (r *Reclaimer) deletePart(ctx context.Context, part uint64) (total int64, err error) {
	first := part << (64 - partBits)
	err = r.forEachReplica(func(data *replica.Replica) error {
		freed, err := data.Reclaimer.DeleteOrphans(ring.Span{First: first, Last: first | math.MaxUint64>>partBits}, r.Pacer.Pace(ctx))
		total += freed
		return err
	})
	if total > 0 && r.Disk != nil {
		r.Disk.OnDelete()
	}
	return total, err
}

// finishPass reclaims the space of the records that the pass has deleted.
func (r *Reclaimer) finishPass(ctx context.Context, p progress) error {
	if p.Freed == 0 {
		return nil
	}
	if r.Disk != nil && p.Freed >= r.Store.DiskBytes()/compactDivisor {
		if err := r.Disk.Compact(ctx); err != nil {
			return fmt.Errorf("reclaim the space of dropped namespaces: %w", err)
		}
	}
	r.Logger.Info("deleted the keys of dropped namespaces", "bytes", p.Freed)
	p.Freed = 0
	return r.saveProgress(p)
}

func (r *Reclaimer) loadProgress() (p progress, err error) {
	b, err := r.Store.Get(progressKey)
	if errors.Is(err, core.ErrNotFound) {
		return p, nil
	}
	if err == nil && json.Unmarshal(b, &p) != nil {
		return progress{}, nil // starting over only repeats the work
	}
	return p, err
}

// saveProgress needs no fsync, because p cannot survive a crash without the earlier deletions.
func (r *Reclaimer) saveProgress(p progress) error {
	b, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return r.Store.Apply([]core.Op{{Key: progressKey, Value: b}}, core.SyncLater)
}
