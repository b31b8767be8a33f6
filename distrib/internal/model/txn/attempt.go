package txn

import (
	"errors"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Slot is a coordinator's knowledge of one of its slots. It serves one attempt at a time.
type Slot struct {
	// Attempts issues the IDs of the attempts. No other slot may ever have the same sequence.
	Attempts core.Sequence
	// Version is the slot's last known version, if HasVersion is set. An outdated one only causes
	// ErrConflict.
	Version    uint64
	HasVersion bool
	// Unfinished means that the slot may hold a commit record with unresolved writes. The caller
	// must then never use it again. Retire finishes it.
	Unfinished bool
}

// NextAttempt returns the ID of the attempt that the next call of Try runs in s.
func (s *Slot) NextAttempt() distrib.OpID {
	attempts := s.Attempts
	return attempts.Next()
}

// Attempt holds the parameters of one call of Try.
type Attempt struct {
	// Coordinator, Priority and Grace are as in register.Intent.
	Coordinator, Priority uint64
	Grace                 time.Duration
	// Tick returns a fresh timestamp.
	Tick func() distrib.Timestamp
}

// errSeenBefore means that a key's history has the request's ID, or may have had it.
var errSeenBefore = errors.New("the operation ID may have been used")

// Try runs one attempt of a transaction in a slot, and updates the slot. After ErrConflict, the
// caller may retry. After an *UnknownError, the transaction may have committed. After any other
// error, this attempt has written nothing.
func Try(r Registers, q *Request, slot *Slot, a Attempt) (Result, error) {
	id := slot.Attempts.Next()
	if err := slot.learnVersion(r, id); err != nil {
		return Result{}, err
	}
	releases := q.each(func(Key) register.Operation { return release(id) })
	replies := r(q.intends(register.Intent{Attempt: id, SlotVersion: slot.Version, Coordinator: a.Coordinator, Priority: a.Priority, Grace: a.Grace})...)
	if err := intendError(replies); err != nil {
		r(releases...)
		if errors.Is(err, errSeenBefore) {
			return q.earlierOutcome(r)
		}
		return Result{}, err
	}

	reads, versions := readsOf(replies)
	if q.IsReadOnly() && q.Keeps == nil { // a slow reader must not block writers
		err := slot.commit(r, id, a.Tick(), nil)
		r(releases...)
		if err != nil {
			return Result{}, err
		}
		_, err = q.Decide(reads)
		return Result{Versions: versions}, err
	}
	writes, refusal := q.Decide(reads)
	if refusal != nil {
		writes = nil
	}
	now := a.Tick()
	record := q.commitRecord(id, a.Coordinator, now, reads, writes)
	switch err := slot.commit(r, id, now, record); {
	case slot.Unfinished:
		return Result{}, &UnknownError{err}
	case err != nil:
		r(releases...)
		return Result{}, err
	}

	result := Result{Versions: versions}
	if len(writes) == 0 {
		return q.endWithoutWrites(r, releases, result, refusal)
	}
	steps := slices.Clone(releases)
	for i, w := range writes {
		steps[w.Key] = record[i]
		result.Time = max(result.Time, record[i].Op.Value.Time)
	}
	replies = r(steps...)
	for _, w := range writes {
		if err := replies[w.Key].Err; err != nil {
			slot.Unfinished = !mutants.Enabled(mutants.ReuseUnfinishedSlot)
			if !mutants.Enabled(mutants.ReplyBeforeResolve) {
				return Result{}, &UnknownError{err}
			}
		}
		result.Versions[w.Key] = replies[w.Key].Version
	}
	return result, nil
}

// earlierOutcome is like Status, but succeeds only if a key's history still has the write.
// Otherwise its checksum is unknown, and the write may belong to a different request.
func (q *Request) earlierOutcome(r Registers) (Result, error) {
	result, err := Status(r, q)
	if err == nil && slices.Max(result.Versions) == 0 {
		return Result{}, &UnknownError{ErrHistoryExpired}
	}
	return result, err
}

// learnVersion reads the slot of an attempt, unless its version is known.
func (s *Slot) learnVersion(r Registers, attempt distrib.OpID) error {
	if s.HasVersion {
		return nil
	}
	reply := r(Step{core.SlotKey(attempt), register.Operation{Kind: register.Get, OmitValues: true}})[0]
	s.Version, s.HasVersion = reply.Version, reply.Err == nil
	return reply.Err
}

// intends returns the steps that store an intent on every key.
func (q *Request) intends(intent register.Intent) []Step {
	return q.each(func(k Key) register.Operation {
		op := register.Operation{Kind: register.Intend, Txn: &register.TxnStep{Intent: intent}, NoEventualWrites: q.NoEventualWrites}
		if k.MayWrite {
			op.Txn.ID, op.Since, op.Checksum = q.ID, q.Since, q.Checksum
		} else if mutants.Enabled(mutants.HoldOnlyWrittenKeys) {
			op = register.Operation{Kind: register.Get}
		}
		return op
	})
}

// intendError returns nil if the attempt has stored all of its intents.
func intendError(replies []Reply) error {
	has := func(verdicts ...register.Verdict) bool {
		return slices.ContainsFunc(replies, func(r Reply) bool { return r.Err == nil && slices.Contains(verdicts, r.Verdict) })
	}
	switch {
	case has(register.IDReused):
		return ErrIDReused
	case has(register.AlreadyApplied, register.Aborted, register.HistoryExpired):
		return errSeenBefore
	case has(register.BadContext):
		return errNoCounter
	case has(register.Mismatch):
		return ErrConflict
	}
	return firstError(replies)
}

// commitRecord returns the steps that apply the writes, in their order.
func (q *Request) commitRecord(attempt distrib.OpID, coordinator uint64, now distrib.Timestamp, reads []Read, writes []Write) CommitRecord {
	record := make(CommitRecord, len(writes))
	for i, w := range writes {
		op := release(attempt)
		op.Kind, op.Value = register.Resolve, w.Value
		op.Txn.Intent.Coordinator = coordinator
		op.Value.Time = max(op.Value.Time, now)
		op.Version, op.Context = reads[w.Key].Version, vclock.Context(reads[w.Key].Record)
		op.Txn.ID, op.Since, op.Checksum = q.ID, q.Since, q.Checksum
		record[i] = Step{q.Keys[w.Key].Stored, op}
	}
	return record
}

// release returns the operation that ends the intent of an attempt without a write. It depends on
// no eventual write, and its caller needs no value.
func release(attempt distrib.OpID) register.Operation {
	step := &register.TxnStep{Intent: register.Intent{Attempt: attempt}}
	return register.Operation{Kind: register.Release, Txn: step, NoEventualWrites: true, OmitValues: true}
}

// commit stores the record in the slot. It sets s.Unfinished if the record has writes and the
// outcome is unknown. After any other error, the writes never take effect.
func (s *Slot) commit(r Registers, attempt distrib.OpID, now distrib.Timestamp, record CommitRecord) error {
	step := advance(core.SlotKey(attempt), s.Version)
	step.Op.ID, step.Op.Since, step.Op.OmitValues = attempt, now, true
	if len(record) > 0 {
		step.Op.Value = distrib.Value{Data: record.encode()}
	}
	if mutants.Enabled(mutants.CommitIgnoresSlotVersion) {
		step.Op.If = register.Always
	}
	reply := r(step)[0]
	s.Version, s.HasVersion = reply.Version, reply.Err == nil
	s.Unfinished = reply.Outcome == register.Unknown && len(record) > 0
	switch {
	case reply.Verdict == register.Aborted: // a repetition, after the reply to a mismatch was lost
		return ErrConflict
	case reply.Err != nil:
		return reply.Err
	case reply.Verdict != register.Done && reply.Verdict != register.AlreadyApplied:
		return ErrConflict
	case mutants.Enabled(mutants.TrustSlotValue) && reply.Record[0].Op != attempt:
		return ErrConflict
	}
	return nil
}

// endWithoutWrites ends an attempt that has held all of its keys and has decided to write nothing.
func (q *Request) endWithoutWrites(r Registers, releases []Step, result Result, refusal error) (Result, error) {
	var steps []Step
	for i := range releases {
		if q.Keeps != nil && !q.Retried && refusal == nil && q.Keeps(i) {
			result.KeptKeys = true
		} else {
			steps = append(steps, releases[i])
		}
	}
	if len(steps) > 0 {
		r(steps...)
	}
	if q.Retried && !errors.Is(refusal, ErrConflict) && !mutants.Enabled(mutants.RejectWithoutCancel) {
		// An earlier request may still arrive, and find that its conditions hold again.
		if other, err := q.earlierOutcome(r); !errors.Is(err, ErrCancelled) {
			return other, err
		}
	}
	return result, refusal
}
