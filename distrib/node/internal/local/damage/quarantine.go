package damage

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/mutants"
)

// ScrubPosition is like engine.VerifyPosition. The zero value is the start of the store.
type ScrubPosition struct {
	NextFile, LastFile uint64
	Bytes              int64
}

// Salvager is implemented by a Store that detects corruption. Its Get and Scan return
// core.ErrDamaged if they need a damaged part.
type Salvager interface {
	// Verify reads the store from a position up to the first corruption, which Damaged then
	// reports. It passes each position on the way to progress. It may run concurrently with
	// Salvage, and then fails.
	Verify(ctx context.Context, from ScrubPosition, progress func(ScrubPosition)) error
	// Damaged reports whether the caller must call Salvage and then Acknowledge.
	Damaged() bool
	// Salvage moves the damaged parts out of the store. The returned ranges cover every key that
	// any call has affected since the last Acknowledge, including calls before a crash. All other
	// writes survive. After an error, the store is unusable until Salvage has succeeded.
	Salvage(ctx context.Context) ([]KeyRange, error)
	// Acknowledge makes the store forget the ranges that Salvage has returned.
	Acknowledge() error
}

var lostKey = append([]byte{byte(core.SpaceMeta)}, "lost"...)

// Found reports whether the store has corruption that Quarantine has not removed yet.
func (g *Guard) Found() bool {
	s, ok := g.store.(Salvager)
	return ok && (s.Damaged() || g.suspended.Load())
}

// Suspended reports whether Quarantine is running or has failed.
func (g *Guard) Suspended() bool { return g.suspended.Load() }

// Open loads the Guard's state. If the store is known to be damaged, Open first does the work of
// Quarantine. If the damage has reached both copies of core.SpaceMeta, all keys are lost, and the
// node starts as it would on an empty store.
func (g *Guard) Open(ctx context.Context) error {
	if !g.Found() {
		err := g.load()
		if !g.Found() {
			return err
		}
	}
	ranges, err := g.store.(Salvager).Salvage(ctx)
	if err != nil {
		return err
	}
	switch {
	case !overlaps(ranges, core.SpaceMeta):
		g.meta, err = g.readMeta(core.SpaceMeta)
	case !overlaps(ranges, core.SpaceMetaCopy):
		g.meta, err = g.readMeta(core.SpaceMetaCopy)
	default:
		g.meta, ranges = map[string][]byte{}, []KeyRange{{}} // any range may have been lost before
	}
	if err != nil {
		return err
	}
	lost, err := g.storedLost()
	if err != nil {
		return err
	}
	lost.Hints = lost.Hints || overlaps(ranges, core.SpaceMeta) // the dirty slots have no copy
	if err := g.record(lost, ranges); err != nil {
		return err
	}
	return g.load()
}

// load reads the state from an intact store.
func (g *Guard) load() (err error) {
	if g.meta, err = g.readMeta(core.SpaceMeta); err != nil {
		return err
	}
	lost, err := g.storedLost()
	if err != nil {
		return err
	}
	g.lost.Store(&lost)
	return g.updateCopy()
}

func (g *Guard) storedLost() (lost Lost, err error) {
	if b, ok := g.meta[string(lostKey)]; ok {
		if err := json.Unmarshal(b, &lost); err != nil {
			return lost, fmt.Errorf("read the list of damaged ranges: %w", err)
		}
	}
	return lost, nil
}

// SetLost durably replaces the Lost, and makes all earlier writes durable. It records the end
// of healing twice, as core.SyncTwice does.
func (g *Guard) SetLost(lost Lost) error {
	if err := g.setLost(lost, nil); err != nil || !lost.Empty() {
		return err
	}
	return g.setLost(lost, nil)
}

// setLost durably applies ops and stores lost, in one batch.
func (g *Guard) setLost(lost Lost, ops []core.Op) error {
	b, err := json.Marshal(lost)
	if err != nil {
		return err
	}
	if err := g.apply(append(ops, core.Op{Key: lostKey, Value: b, Delete: lost.Empty()}), core.SyncNow); err != nil {
		return fmt.Errorf("save the list of damaged ranges: %w", err)
	}
	g.lost.Store(&lost)
	return nil
}

// Quarantine removes the corruption that Found has reported, and adds the affected ranges to the
// Lost. It discards the affected hints and all of core.SpaceDigest and core.SpaceDeadline, extends
// the set of unindexed tokens, and then calls reload. All use of the Guard as a Store fails
// meanwhile, and after an error until Quarantine has succeeded.
func (g *Guard) Quarantine(ctx context.Context, reload func() error) error {
	failedBefore := g.suspended.Swap(true)
	if cancel := g.cancelBackfill.Load(); cancel != nil {
		(*cancel)()
	}
	for g.calls.Load() > 0 {
		if err := sched.Sleep(ctx, g.sched, time.Millisecond); err != nil {
			g.suspended.Store(failedBefore)
			return err
		}
	}
	ranges, err := g.store.(Salvager).Salvage(ctx)
	if err == nil {
		err = g.record(g.Lost(), ranges)
	}
	if err == nil {
		err = reload()
	}
	g.suspended.Store(err != nil)
	return err
}

// record adds the result of a salvage to lost, and stores it. The store reports the same ranges
// again until the last step, so a crash only repeats the work.
func (g *Guard) record(lost Lost, ranges []KeyRange) error {
	if !mutants.Enabled(mutants.TrustSalvagedRanges) {
		lost.add(ranges)
	}
	for _, r := range ranges {
		if r, ok := r.within(core.SpaceHint); ok {
			r = wholeHints(r)
			if err := g.store.DeleteRange(r.Lower, r.Upper, core.SyncLater); err != nil {
				return fmt.Errorf("discard damaged hints: %w", err)
			}
		}
	}
	// Either these entries or the records that they describe may have changed.
	for _, space := range []core.Space{core.SpaceDigest, core.SpaceDeadline} {
		r := wholeSpace(space)
		if err := g.store.DeleteRange(r.Lower, r.Upper, core.SyncLater); err != nil {
			return fmt.Errorf("discard the range digests and the index of deadlines: %w", err)
		}
	}
	var ops []core.Op
	for _, space := range []core.Space{core.SpaceMeta, core.SpaceMetaCopy} {
		r := wholeSpace(space)
		if overlaps(ranges, space) {
			if err := g.store.DeleteRange(r.Lower, r.Upper, core.SyncLater); err != nil {
				return fmt.Errorf("discard the node's damaged metadata: %w", err)
			}
			ops = puts(g.meta) // no call of Apply is in flight
		}
	}
	unindex, err := g.unindex(lost.Tokens(), ranges)
	if err != nil {
		return err
	}
	if err := g.setLost(lost, append(ops, unindex...)); err != nil {
		return err
	}
	return g.store.(Salvager).Acknowledge()
}

// wholeHints widens a range in core.SpaceHint so that it splits no record.
func wholeHints(r KeyRange) KeyRange {
	const target, token = 1 + 8, 1 + 8 + 8 // where these parts of a key end
	r.Lower = r.Lower[:min(len(r.Lower), token)]
	if len(r.Upper) > token {
		_, r.Upper = core.TokenBounds(r.Upper[:target], 0, binary.BigEndian.Uint64(r.Upper[target:]))
	}
	return r
}
