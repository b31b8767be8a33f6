package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"
)

// Verify reads every chunk of the backup with the given ID, or of all complete backups if id is
// empty. It returns those backups, oldest first, with their State and Problems. If one of them is
// damaged, it also returns an error that matches ErrDamaged, and marks the damaged chunks. It
// removes the marks of chunks that are intact again. If a backup is Locked, Verify checks the
// others and returns an error that matches ErrEncryptionKey.
func Verify(ctx context.Context, store Store, id string, o Options) ([]Info, error) {
	list, err := finished(ctx, store, o.Keyring, id)
	if err != nil {
		return nil, err
	}
	marks, err := listDamageMarks(ctx, store) // before the reads, so that a later mark stays
	if err != nil {
		return nil, err
	}
	v := newVerifier(store)
	o = o.withDefaults()
	defer v.markDamage(ctx, o.Warn)
	var checked []Info
	for i, b := range list {
		if b.State == Complete {
			b.Problems, err = v.checkStored(ctx, b.ID, o.Keyring, func(fraction float64, bytes int64) {
				o.Progress(Progress{Phase: "verify", Bytes: bytes, Fraction: (float64(i) + fraction) / float64(len(list))})
			})
			if errors.Is(err, errDeleted) && i < len(list)-1 {
				continue
			}
			if err != nil {
				return nil, err
			}
		}
		if b.State == Complete && len(b.Problems) > 0 {
			b.State = Damaged
		}
		checked = append(checked, b)
	}
	v.unmarkIntact(ctx, marks, o.Warn)
	return checked, CheckStates("verify", store, checked)
}

// CheckStates returns an error that matches ErrEncryptionKey or ErrDamaged if a backup in list has
// the state Locked or Damaged. op names the operation that has produced list.
func CheckStates(op string, store Store, list []Info) error {
	if err := checkUnlocked(list); err != nil {
		return fmt.Errorf("%s %s: %w", op, store, err)
	}
	damaged := 0
	for _, b := range list {
		if b.State == Damaged {
			damaged++
		}
	}
	if damaged > 0 {
		return &describedError{ErrDamaged, fmt.Sprintf("%s %s: %d of %d backups are damaged", op, store, damaged, len(list))}
	}
	return nil
}

// errDeleted means that a backup was pruned while it was being read.
var errDeleted = fmt.Errorf("%w: the backup has just been deleted", ErrNoBackup)

// describedError matches a sentinel error without including its text.
type describedError struct {
	sentinel error
	text     string
}

func (e *describedError) Error() string { return e.text }
func (e *describedError) Unwrap() error { return e.sentinel }

// verifier checks chunks. It reads a chunk only once, however many backups share it.
type verifier struct {
	store Store

	mu       sync.Mutex       // guards the fields below
	problems map[chunk]string // empty for an intact chunk
	bytes    int64            // the size of those chunks before compression
}

func newVerifier(store Store) *verifier { return &verifier{store: store, problems: map[chunk]string{}} }

// checkStored is like check for the complete backup with the given ID. It returns errDeleted if
// Prune may have caused the problems.
func (v *verifier) checkStored(ctx context.Context, id string, keys Keyring, progress func(fraction float64, bytes int64)) (problems []string, _ error) {
	ref := manifestRef{id, true}
	m, err := ref.load(ctx, v.store, keys)
	if err == nil {
		problems, err = v.check(ctx, m.chunks(), progress)
	}
	if err == nil && len(problems) > 0 {
		_, err = ref.load(ctx, v.store, keys)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errDeleted
	}
	return problems, err
}

// damagedChunks returns the chunks in which the finished checks have found a problem.
func (v *verifier) damagedChunks() map[chunk]bool {
	damaged := map[chunk]bool{}
	for c, problem := range v.problems {
		if problem != "" {
			damaged[c] = true
		}
	}
	return damaged
}

// markDamage keeps later backups from building on the damaged chunks. Create does not read the
// chunks, so they would all inherit the damage.
func (v *verifier) markDamage(ctx context.Context, warn func(string)) {
	for c := range v.damagedChunks() {
		if err := v.store.Put(ctx, c.damageMark(), nil); err != nil {
			warn(fmt.Sprintf("mark %s as damaged: %v; create the next backup with --full", c.name(), err))
			return
		}
	}
}

// unmarkIntact deletes those of the given marks whose chunks have passed the checks, as they do
// after an operator has copied them back. It modifies marks.
func (v *verifier) unmarkIntact(ctx context.Context, marks map[string]bool, warn func(string)) {
	for c := range v.damagedChunks() { // a chunk with only removals equals its index, so they share a mark
		delete(marks, c.damageMark())
	}
	for c := range v.problems {
		if !marks[c.damageMark()] {
			continue
		}
		if err := v.store.Delete(ctx, c.damageMark()); err != nil {
			warn(fmt.Sprintf("mark %s as intact: %v; kvctl backup list still reports it as damaged", c.name(), err))
			return
		}
	}
}

// listDamageMarks returns the names of the marks in store.
func listDamageMarks(ctx context.Context, store Store) (map[string]bool, error) {
	files, err := store.List(ctx, damagedDir)
	marks := map[string]bool{}
	for file := range files {
		marks[damagedDir+"/"+file] = true
	}
	return marks, err
}

// check returns the problems of the chunks, sorted.
func (v *verifier) check(ctx context.Context, chunks []chunk, progress func(fraction float64, bytes int64)) (problems []string, err error) {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(concurrency)
	done := 0
	progress(0, v.bytes)
	for _, c := range chunks {
		g.Go(func() error {
			problem, known := v.lookUp(c)
			if !known {
				if _, err := c.read(ctx, v.store); errors.Is(err, ErrDamaged) {
					problem = err.Error()
				} else if err != nil {
					return err
				}
			}
			v.mu.Lock()
			defer v.mu.Unlock()
			v.problems[c] = problem
			if problem != "" {
				problems = append(problems, problem)
			}
			if !known {
				v.bytes += c.Bytes
			}
			done++
			progress(float64(done)/float64(len(chunks)), v.bytes)
			return nil
		})
	}
	err = g.Wait()
	slices.Sort(problems)
	return problems, err
}

func (v *verifier) lookUp(c chunk) (problem string, known bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	problem, known = v.problems[c]
	return problem, known
}
