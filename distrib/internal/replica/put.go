package replica

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// Write is the argument of Put.
type Write struct {
	Op    distrib.OpID
	Past  vclock.CausalContext // the versions that the writer has seen
	Value distrib.Value
	Sync  core.Sync
	// Retried means that another node may already have been asked to store this write.
	Retried bool
	// The remaining fields are as in core.PutRequest.
	Since                                  distrib.Timestamp
	Now                                    int64
	Overwrite, PartialPast, HistoryChecked bool
}

// WriteOf returns the Write that r requests.
func WriteOf(r *core.PutRequest) Write {
	return Write{
		Op: r.Op, Past: r.Past, Value: r.Value, Sync: r.Sync, Retried: r.Retried, Since: r.Since, Now: r.Now,
		Overwrite: r.Overwrite, PartialPast: r.PartialPast, HistoryChecked: r.HistoryChecked,
	}
}

// version returns the version that p writes, without its dot and past.
func (p *Write) version() distrib.Sibling {
	// If Since is unknown, the time of this attempt is an upper bound on the Since of earlier ones.
	return distrib.Sibling{Op: p.Op, Since: uint64(cmp.Or(p.Since, p.Value.Time)), Retried: p.Retried && p.Op != distrib.OpID{}, Value: p.Value}
}

// mayPrecede reports whether p began before the write of v, unless v comes from a wrong clock.
func (p *Write) mayPrecede(v *distrib.Sibling) bool {
	return core.BeganLater(v, cmp.Or(p.Since, p.Value.Time), core.EndOfTime)
}

// uncheckedRetry reports whether any evicted operation may be an earlier attempt of p.
func (p *Write) uncheckedRetry() bool { return p.Retried && !p.HistoryChecked }

// mayBeDuplicate reports whether the writer's own context may include an attempt of the write.
func (p *Write) mayBeDuplicate() bool {
	return p.Past.HasOp(p.Op) || p.Past.MayHaveEvicted(uint64(p.Since), p.uncheckedRetry())
}

// PutResult is the result of Put.
type PutResult struct {
	Sibling  distrib.Sibling // the version that the other replicas must merge
	Siblings int             // the number of visible siblings now stored, including this one
	// Repeated means that the operation had already been applied. Sibling is then the version that
	// it wrote, or a version that overwrote that one.
	Repeated bool
}

// Put assigns a dot to a new write and stores it, unless the record shows that the operation has
// already been applied. The new version's past is p.Past as extended by core.PastOfWrite.
//
// Put returns core.ErrHistoryExpired if the operation may have been applied and overwritten,
// core.ErrLinearizable if the key has a register, and core.ErrTooManySiblings if the write would
// add a sibling beyond distrib.MaxSiblings.
func (r *Replica) Put(key []byte, p Write) (PutResult, error) {
	defer r.lock(key).Unlock()
	w, err := r.put(key, &p)
	if err != nil {
		return PutResult{}, fmt.Errorf("put %q: %w", key, err)
	}
	return w, nil
}

// put implements Put. The caller must hold the key's lock.
func (r *Replica) put(key []byte, p *Write) (w PutResult, err error) {
	head := r.headKey(key)
	var h core.Head
	if p.mayBeDuplicate() {
		h, err = r.readHead(head)
	} else {
		// A context that covers the record includes the record's history, so it is safe to skip
		// the stored copy.
		h, _, err = r.headForWrite(key, head, p.Past, new([1]distrib.Sibling))
	}
	if err != nil {
		return w, err
	}
	switch i, state := core.FindAttempt(h.Record, p.Op, p.Since, p.Value.Time, p.uncheckedRetry()); {
	case state == vclock.OpApplied:
		return r.repeatPut(key, i, p.Sync)
	case h.Linearizable: // the register has a longer history
		return w, core.ErrLinearizable
	case state == vclock.OpForgotten || p.Past.HasOp(p.Op):
		return w, core.ErrHistoryExpired
	}
	s := p.version()
	s.Past = core.PastOfWrite(h.Record, p.Past, p.Now)
	if p.PartialPast {
		s.Past = vclock.Extend(s.Past, h.Record, func(v *distrib.Sibling) bool { return v.Since <= s.Since })
	}
	switch w.Siblings, err = core.CheckSiblings(h.Record, s.Past); {
	case err != nil && p.Overwrite:
		s.Past = vclock.Extend(s.Past, h.Record, func(v *distrib.Sibling) bool { return !p.mayPrecede(v) })
		w.Siblings = 1 + len(slices.DeleteFunc(vclock.Dots(h.Record), s.Past.Contains))
	case err != nil:
		return PutResult{}, err
	}
	if s.Dot, err = r.nextDot(key, &h, s.Past); err != nil {
		return PutResult{}, err
	}
	w.Sibling = s
	return w, r.store(key, head, h, core.Head{LastDot: s.Dot, Record: vclock.Merge(h.Record, core.Record{s})}, p.Sync)
}

// repeatPut answers a Put that has already been applied, as version i of the key's record shows.
func (r *Replica) repeatPut(key []byte, i int, sync core.Sync) (PutResult, error) {
	if err := r.syncStore(sync); err != nil {
		return PutResult{}, err
	}
	// Return the stored bytes and not those of this attempt, because other nodes hold the stored
	// bytes under this dot.
	full, err := r.read(key, 0)
	if err != nil {
		return PutResult{}, err
	}
	return PutResult{Sibling: full.Record[i], Siblings: len(vclock.Visible(full.Record)), Repeated: true}, nil
}
