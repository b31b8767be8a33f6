package txn

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Snapshot runs a transaction that may write no key. It stores nothing. It returns ErrConflict if a
// key has changed meanwhile. Try cannot fail for that reason, but needs fsyncs.
func Snapshot(r Registers, q *Request) (Result, error) {
	first := r(q.each(func(Key) register.Operation { return register.Operation{Kind: register.Get} })...)
	if err := firstError(first); err != nil {
		return Result{}, err
	}
	if len(first) > 1 && !mutants.Enabled(mutants.SnapshotReadsOnce) {
		second := r(q.each(func(Key) register.Operation { return register.Operation{Kind: register.Get, OmitValues: true} })...)
		if err := firstError(second); err != nil {
			return Result{}, err
		}
		// An eventual write does not change the version.
		same := func(a, b Reply) bool { return a.Version == b.Version && vclock.SameVersions(a.Record, b.Record) }
		if !slices.EqualFunc(first, second, same) && !mutants.Enabled(mutants.SnapshotIgnoresVersions) {
			return Result{}, ErrConflict
		}
	}
	reads, versions := readsOf(first)
	_, err := q.Decide(reads)
	return Result{Versions: versions}, err
}

// Status returns a result if a request with q.ID has been applied and all of its writes are
// resolved. If none has been applied, Status ensures that none will be, and returns ErrCancelled.
// Unless q.Checksum is zero, it returns ErrIDReused for a write with another checksum. Any other
// error is an *UnknownError. Status does not call q.Decide.
func Status(r Registers, q *Request) (Result, error) {
	var steps []Step
	var written []int
	for i, k := range q.Keys {
		if k.MayWrite && (len(steps) == 0 || !mutants.Enabled(mutants.StatusAsksOneKey)) {
			op := register.Operation{Kind: register.OpStatus, ID: q.ID, Since: q.Since, Checksum: q.Checksum, OmitValues: true}
			steps = append(steps, Step{k.Stored, op})
			written = append(written, i)
		}
	}
	replies := r(steps...)
	result, cancelled := Result{Versions: make([]uint64, len(q.Keys))}, 0
	for i, reply := range replies {
		switch {
		case reply.Err != nil:
		case reply.Verdict == register.AlreadyApplied:
			result.AlreadyApplied, result.Versions[written[i]] = true, reply.Version
		case reply.Verdict == register.IDReused:
			return Result{}, ErrIDReused
		case reply.Verdict == register.Aborted:
			cancelled++
		}
	}
	switch err := firstError(replies); {
	case cancelled == len(replies): // only the keys that an attempt has written know that it has committed
		return Result{}, ErrCancelled
	case err != nil:
		return Result{}, &UnknownError{err}
	case !result.AlreadyApplied:
		return Result{}, &UnknownError{ErrHistoryExpired}
	}
	return result, nil
}
