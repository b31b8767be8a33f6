package engine_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testenv"
	"github.com/cambiumdb/cambium/internal/vfs"
)

// overtaker changes a database from within the file operations of a reader or a copy.
type overtaker struct {
	t   *testing.T
	fs  *vfs.Mem
	db  *engine.DB
	rng *rand.Rand

	mu     sync.Mutex  // held during steps, whose own file operations start no further ones
	states []keyValues // the contents after each step
}

func (o *overtaker) takeSteps() {
	if !o.mu.TryLock() {
		return
	}
	defer o.mu.Unlock()
	for range o.rng.IntN(5) {
		if err := o.step(); err != nil {
			o.t.Error(err)
		}
	}
}

// step makes one change. None waits for a flush, since the flusher may be the caller.
func (o *overtaker) step() error {
	state := maps.Clone(o.states[len(o.states)-1])
	o.states = append(o.states, state)
	name := o.db.Families()[o.rng.IntN(len(o.db.Families()))]
	f := existingFamily(o.db, name)
	prefix := strings.TrimPrefix(familyPrefix(name), familyPrefix(engine.DefaultFamily))
	key := fmt.Sprint("k", o.rng.IntN(5))
	id := fmt.Sprint(len(o.states))
	switch kind := o.rng.IntN(8); {
	case kind == 0:
		return toggleFamily(state, fmt.Sprint("f", o.rng.IntN(2)))(o.db)
	case kind == 1:
		delete(state, prefix+key)
		return f.DeleteRange([]byte(key), []byte(key+"\x00"), nil)
	case kind == 2:
		state["i"+id] = id
		return o.db.Ingest(makeTable(o.t, o.fs, id+".table", "i"+id+"="+id))
	case kind == 3:
		state["b"+id] = id
		return o.db.Backfill(o.t.Context(), func(b *engine.Batch) error {
			b.Put([]byte("b"+id), []byte(id))
			return nil
		})
	case kind == 4 && name != engine.DefaultFamily:
		state[prefix+"m"+id] = id + name + id
		b := o.db.NewBatch()
		b.In(f).Put([]byte("m"+id), []byte(id))
		b.In(f).Merge([]byte("m"+id), []byte(id))
		return o.db.Apply(b, nil)
	}
	state[key], state[prefix+key] = id, id
	b := o.db.NewBatch()
	b.Put([]byte(key), []byte(id))
	b.In(f).Put([]byte(key), []byte(id))
	return o.db.Apply(b, nil)
}

// view returns a database that was copied or opened while the writer took steps.
func (o *overtaker) view(kind string) (*engine.DB, error) {
	fault := vfs.NewFault(o.fs)
	pauses := 0
	fault.Add(vfs.Rule{Ops: vfs.OpOpen, Forever: true, Match: func(_ vfs.Op, name string) bool {
		if !strings.HasSuffix(name, ".sst") && o.rng.IntN(3) == 0 && pauses < 4 { // tables are opened in parallel
			pauses++
			o.takeSteps()
		}
		return false
	}})
	if kind == "reader" {
		return engine.OpenReadOnly("db", small(fault))
	}
	o.fs.SetSyncHook(func(op, name string) {
		if op == "sync" && (strings.HasSuffix(name, ".sst") || strings.Contains(name, "backups")) {
			o.takeSteps()
		}
	})
	defer o.fs.SetSyncHook(nil)
	var err error
	if kind == "checkpoint" {
		err = o.db.Checkpoint("copy")
	} else {
		err = errors.Join(second(o.db.Backup(o.t.Context(), "backups")), second(engine.Restore(o.t.Context(), "backups", 0, "copy", small(o.fs))))
	}
	if err != nil {
		return nil, err
	}
	return engine.OpenReadOnly("copy", small(o.fs))
}

// Whichever changes overlap a copy or a read-only open, the result is one state of the database.
func TestViewsEqualOneState(t *testing.T) {
	for _, kind := range []string{"checkpoint", "backup", "reader"} {
		t.Run(kind, func(t *testing.T) {
			for seed := range uint64(testenv.Size(30, 100, 2000)) {
				fs := vfs.NewMem()
				o := &overtaker{t: t, fs: fs, db: open(t, "db", small(fs).NoSurveys()), rng: rand.New(rand.NewPCG(seed, 0)), states: []keyValues{{}}}
				o.db.PauseCompactions()
				for range 12 {
					require.NoError(t, o.step())
				}
				first := len(o.states) - 1
				view, err := o.view(kind)
				require.NoError(t, err, "seed %d", seed)
				got, err := scanContents(view)
				require.NoError(t, errors.Join(err, view.Verify(t.Context()), view.Close(), o.db.Close()), "seed %d", seed)
				if !slices.ContainsFunc(o.states[first:], func(s keyValues) bool { return maps.Equal(s, got) }) {
					t.Fatalf("seed %d: %v is none of the states %v", seed, got, o.states[first:])
				}
			}
		})
	}
}
