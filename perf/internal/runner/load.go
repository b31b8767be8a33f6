package runner

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"math"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/internal/tool/dataset"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// Load writes every pair of a data set to the engine in dir, settles the engine and reads every key
// back. If a key occurs more than once, its last value wins. With verify, Load compares each value
// with the data set, and checks that a full scan returns exactly the loaded keys in order.
//
// Load calls open once for each pass over the data set. It uses about 40 bytes of memory per key to
// track the last occurrence of each key.
func (b *Bench) Load(ctx context.Context, dir string, open func() (dataset.Source, error), verify bool) (report.Run, error) {
	s, err := b.begin(dir)
	if err != nil {
		return report.Run{}, err
	}
	l := &loader{session: s, open: open, verify: verify, seed: maphash.MakeSeed(), last: map[uint64]lastPair{}}
	for _, step := range []func(context.Context) error{l.load, l.readBack} {
		if err = step(ctx); err != nil {
			break
		}
	}
	return s.end(err)
}

type lastPair struct{ ordinal, bytes int64 }

type loader struct {
	*session
	open         func() (dataset.Source, error)
	verify       bool
	startedEmpty bool // the directory was empty
	seed         maphash.Seed
	// last maps the hash of a key to the pair that holds its final value. If two keys have the same
	// hash, the earlier one is not verified.
	last map[uint64]lastPair
}

// loadItem is a pair and its position in the data set.
type loadItem struct {
	dataset.Pair
	ordinal int64
}

const batchSize = 128

func (l *loader) load(ctx context.Context) error {
	n, err := l.Engine.Scan(nil, 1, func(_, _ []byte) {})
	if err != nil {
		return fmt.Errorf("load: %w", err)
	}
	l.startedEmpty = n == 0
	note := func(hash uint64, j loadItem) bool {
		bytes := int64(len(j.Key) + len(j.Value))
		l.LiveBytes += bytes - l.last[hash].bytes
		l.last[hash] = lastPair{ordinal: j.ordinal, bytes: bytes}
		return true
	}
	put := func(w *worker, j loadItem) error {
		startTime := time.Now()
		if err := l.Engine.Put(j.Key, j.Value); err != nil {
			return fmt.Errorf("put %q: %w", j.Key, err)
		}
		w.record(workload.ActionPut, time.Since(startTime))
		w.UserBytes += int64(len(j.Key) + len(j.Value))
		return nil
	}
	return l.pass(ctx, "load", true, note, put)
}

func (l *loader) readBack(ctx context.Context) error {
	isLast := func(hash uint64, j loadItem) bool { return l.last[hash].ordinal == j.ordinal }
	get := func(w *worker, j loadItem) error {
		same := false
		startTime := time.Now()
		found, err := l.Engine.Get(j.Key, func(v []byte) { same = !l.verify || bytes.Equal(v, j.Value) })
		if err != nil {
			return fmt.Errorf("get %q: %w", j.Key, err)
		}
		w.record(workload.ActionGet, time.Since(startTime))
		switch {
		case !found:
			w.wrongf("get %q: not found, but it was loaded", j.Key)
		case !same:
			w.wrongf("get %q: the value differs from the loaded value", j.Key)
		}
		return nil
	}
	if err := l.pass(ctx, "readback", false, isLast, get); err != nil || !l.verify {
		return err
	}
	return l.scanAll()
}

// pass reads the data set once. A single goroutine calls choose for each pair in order, to select
// the pairs to process. The worker that owns the key then calls do, which preserves the order of
// pairs with the same key.
func (l *loader) pass(ctx context.Context, name string, writes bool, choose func(hash uint64, j loadItem) bool, do func(w *worker, j loadItem) error) error {
	source, err := l.open()
	if err != nil {
		return err
	}
	defer source.Close()

	threads := l.bench.Config.Threads
	workers := make([]*worker, threads)
	queues := make([]chan []loadItem, threads)
	for i := range workers {
		workers[i] = l.newWorker(i, l.bench.Config, nil, false)
		queues[i] = make(chan []loadItem, 4)
	}
	m := l.measure(workers)
	bar := l.bench.bar(name, "pairs", 0)
	g, gctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		defer func() {
			for _, q := range queues {
				close(q)
			}
		}()
		return l.feed(gctx, source, bar, queues, choose)
	})
	for i, w := range workers {
		g.Go(func() error {
			for jobs := range queues[i] {
				for _, j := range jobs {
					if err := do(w, j); err != nil {
						return err
					}
				}
			}
			return nil
		})
	}
	err = g.Wait()
	bar.Finish()
	if err != nil {
		m.sampler.finish()
		return fmt.Errorf("%s: %w", name, err)
	}
	p, err := m.finish(ctx, writes)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	p.Workload, p.Loop, p.Threads = name, "closed", threads
	l.addPhase(p)
	return nil
}

// feed reads the data set and sends each chosen pair to the worker that owns its key.
func (l *loader) feed(ctx context.Context, source dataset.Source, bar *cli.Progress, queues []chan []loadItem, choose func(uint64, loadItem) bool) error {
	pending := make([][]loadItem, len(queues))
	send := func(i int) error {
		select {
		case queues[i] <- pending[i]:
			pending[i] = nil
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	var ordinal int64
	for {
		pair, err := source.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return err
		}
		ordinal++
		bar.Add(1)
		bar.At(source.Position())
		hash := maphash.Bytes(l.seed, pair.Key)
		j := loadItem{Pair: pair, ordinal: ordinal}
		if !choose(hash, j) {
			continue
		}
		i := int(hash % uint64(len(queues)))
		if pending[i] = append(pending[i], j); len(pending[i]) == batchSize {
			if err := send(i); err != nil {
				return err
			}
		}
	}
	for i := range pending {
		if err := send(i); err != nil {
			return err
		}
	}
	l.Run.DataSet = &report.DataSet{Pairs: ordinal, Keys: int64(len(l.last)), Bytes: l.LiveBytes}
	return nil
}

// scanAll scans the whole database and checks that the keys are strictly increasing. If the
// database started empty, it also checks their number.
func (l *loader) scanAll() error {
	var last []byte
	disorder := false
	n, err := l.Engine.Scan(nil, math.MaxInt, func(key, _ []byte) {
		disorder = disorder || (last != nil && bytes.Compare(last, key) >= 0)
		last = append(last[:0], key...)
	})
	if err != nil {
		return fmt.Errorf("full scan: %w", err)
	}
	if disorder {
		l.Run.Problems = append(l.Run.Problems, "full scan: keys are out of order or duplicated")
	}
	if keys := len(l.last); l.startedEmpty && n != keys {
		l.Run.Problems = append(l.Run.Problems, fmt.Sprintf("full scan: found %s keys, but %s were loaded", cli.Count(int64(n)), cli.Count(int64(keys))))
	}
	l.Run.DataSet.Verified = len(l.Run.AllProblems()) == 0
	return nil
}
