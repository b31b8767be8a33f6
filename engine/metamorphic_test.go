package engine_test

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/pprof"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

var (
	firstHistory = flag.Uint64("history", 1, "seed of the first history of TestMetamorphic")
	numHistories = flag.Int("histories", 0, "number of histories that TestMetamorphic runs, or 0 for the tier's default")
)

// TestMetamorphic runs random histories of the whole API, and compares every result with a model.
// Options, maintenance, overlapping calls, faults and restarts must not change any result. The
// files history_*test.go generate the histories, and history_test.go explains how to extend them.
//
// A seed determines the choices of a history, but not the timing of its second client and of
// background work. A failure may therefore need several runs to recur, and saves its history.
func TestMetamorphic(t *testing.T) {
	t.Setenv("GODEBUG", os.Getenv("GODEBUG")+",tracebacklabels=1")
	histories := uint64(cmp.Or(*numHistories, testenv.Size(60, 300, 1000, 20_000)))
	var started atomic.Uint64
	var workers sync.WaitGroup
	for range 2 * runtime.GOMAXPROCS(0) { // a history spends about half of its time in pauses
		workers.Go(func() {
			for i := started.Add(1); i <= histories && !t.Failed(); i = started.Add(1) {
				runHistory(t, *firstHistory+i-1)
			}
		})
	}
	workers.Wait()
}

// runHistory runs one history, and reports its failure, panic or hang.
func runHistory(t *testing.T, seed uint64) {
	command := fmt.Sprintf("to reproduce: go test ./engine -run 'TestMetamorphic$' -history %d -histories 1 -count 20", seed)
	log := &historyLog{}
	done := make(chan error, 1)
	// A panic in a goroutine of the engine ends the process, and prints the inherited label.
	go pprof.Do(t.Context(), pprof.Labels("history", command), func(context.Context) {
		done <- catchPanic(func() error {
			newGenerator(t, seed, log).run()
			return nil
		})
	})
	err := log.await(done)
	if err == nil {
		return
	}
	file, saveErr := os.CreateTemp("", fmt.Sprintf("history-%d-*.txt", seed))
	if saveErr != nil {
		t.Errorf("history %d: %v\n%s\ncannot save the history: %v", seed, err, command, saveErr)
		return
	}
	defer file.Close()
	fmt.Fprintf(file, "%s\n%s\n%v\n\n", command, log, err)
	_ = pprof.Lookup("goroutine").WriteTo(file, 2) // the history is useful without the stacks
	t.Errorf("history %d: %v\n%s\nthe history is in %s", seed, err, command, file.Name())
}

// historyFailure is the value of a panic that ends a history with a wrong result.
type historyFailure struct{ error }

// catchPanic returns the result of fn, or its panic as a historyFailure.
func catchPanic(fn func() error) (err error) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case historyFailure:
			err = p
		default:
			err = historyFailure{fmt.Errorf("panic: %v\n%s", p, debug.Stack())}
		}
	}()
	return fn()
}

// historyLog records the calls, results and faults of a history in the order of their occurrence.
type historyLog struct {
	steps atomic.Int64 // the steps that have begun, without those inside other steps

	mu    sync.Mutex
	lines []string
}

func (l *historyLog) printf(format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, line)
}

func (l *historyLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(l.lines, "\n")
}

// await returns the result of a history, or an error if one of its steps does not end.
func (l *historyLog) await(done <-chan error) error {
	const limit = 90 * time.Second // longer than engine.DefaultMaxStall
	for step := int64(-1); step != l.steps.Load(); {
		step = l.steps.Load()
		select {
		case err := <-done:
			return err
		case <-time.After(limit):
		}
	}
	return fmt.Errorf("step %d has not ended after %v", l.steps.Load(), limit)
}
