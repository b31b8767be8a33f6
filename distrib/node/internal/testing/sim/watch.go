package sim

import (
	"context"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
)

// watchSettleTime is how long a watcher may take to find a change once the faults have ended.
const watchSettleTime = 5 * time.Second

// watcher alternates between a read and a wait, as the Go client does. Each uses a random node. It
// gives up a wait only if the node fails it or dies, so nothing hides a missed change.
type watcher struct {
	w       *world
	request *api.WatchRequest // its tag is that of the last read
	stop    func()            // ends the current wait, or is nil
	stopped bool
}

func hasWatchers(seed uint64) bool { return hasPartition(seed) && seed%9 != 1 }

// startWatchers watches the partition, and a key at each level.
func (w *world) startWatchers() {
	requests := []*api.WatchRequest{{Namespace: ordered.Name, Key: []byte(partitionPrefix), Prefix: true, Level: &api.Level{}}}
	for _, level := range []api.Consistency{api.Consistency_ONE, api.Consistency_QUORUM, api.Consistency_LINEARIZABLE} {
		stored := w.keys[w.rng.IntN(len(w.keys))]
		if level == api.Consistency_LINEARIZABLE && w.modes[string(stored)] == eventual {
			continue // the checks of such a key know nothing of registers
		}
		namespace, key := core.SplitStored(stored)
		requests = append(requests, &api.WatchRequest{Namespace: namespace, Key: key, Level: &api.Level{Consistency: level, Strict: true}})
	}
	for _, q := range requests {
		x := &watcher{w: w, request: q}
		w.watchers = append(w.watchers, x)
		x.read()
	}
}

// readTag returns the tag of the watched keys on p.
func (x *watcher) readTag(ctx context.Context, p *process) (tag uint64, err error) {
	q := x.request
	if !q.Prefix {
		g, err := p.Service.Get(ctx, &api.GetRequest{Namespace: q.Namespace, Key: q.Key, Level: q.Level})
		return api.WatchTag(q.Key, g.GetSiblings()), err
	}
	scan := &api.ScanRequest{Namespace: q.Namespace, Prefix: q.Key}
	err = p.Service.Scan(scan, service.ScanStream(ctx, func(r *api.ScanResponse) error {
		for _, e := range r.Entries {
			tag += api.WatchTag(e.Key, e.Siblings)
		}
		return nil
	}))
	return tag, err
}

func (x *watcher) read() {
	var tag uint64
	x.w.runCommands(func() {
		x.request = &api.WatchRequest{Namespace: x.request.Namespace, Key: x.request.Key, Prefix: x.request.Prefix, Level: x.request.Level, Tag: tag}
		x.wait()
	}, func(ctx context.Context, p *process) (err error) {
		if !x.stopped {
			tag, err = x.readTag(ctx, p)
		}
		return err
	})
}

func (x *watcher) wait() {
	w, nodes, ended := x.w, x.w.presentNodes(), false
	if x.stopped {
		return
	}
	end := func(next func()) {
		if !ended {
			ended = true
			w.after(w.between(time.Millisecond, 400*time.Millisecond), func() {
				x.stopWait()
				next()
			})
		}
	}
	p := nodes[w.rng.IntN(len(nodes))].process
	if p == nil {
		end(x.wait)
		return
	}
	x.stop = p.Service.StartWatch(context.Background(), x.request, func(f *api.Failure) {
		if f != nil {
			end(x.wait)
			return
		}
		w.stats.Notifications++
		end(x.read)
	})
	var checkAlive func()
	checkAlive = func() {
		if p.dead {
			end(x.wait)
		} else if !ended && !x.stopped {
			w.after(500*time.Millisecond, checkAlive)
		}
	}
	checkAlive()
}

func (x *watcher) stopWait() {
	if x.stop != nil {
		x.stop()
		x.stop = nil
	}
}

// checkWatchers requires that each watcher has the final state, and stops them. A value may expire
// at any time, so it looks for a period in which the state stays the same.
func (w *world) checkWatchers() {
	if len(w.watchers) == 0 {
		return
	}
	before, after := []uint64(nil), w.currentTags()
	for end := w.now + 3*time.Minute; (after == nil || !slices.Equal(before, after)) && w.now < end; {
		w.run(w.now + watchSettleTime)
		before, after = after, w.currentTags()
	}
	for i, x := range w.watchers {
		switch q := x.request; {
		case after == nil || !slices.Equal(before, after):
			w.history.violation(w, "the watched keys have not reached a final state: %v", w.lastFailure)
		case q.Tag != after[i]:
			w.history.violation(w, "the watcher of %q at %s has the tag %x, but the final state has %x", q.Key, q.Level.Consistency, q.Tag, after[i])
		}
		x.stopped = true
		x.stopWait()
	}
	w.awaitQuiescence()
}

// currentTags reads the tag for each watcher. It returns nil if that takes too long.
func (w *world) currentTags() []uint64 {
	tags, finished := make([]uint64, len(w.watchers)), false
	var reads []command
	for i, x := range w.watchers {
		reads = append(reads, func(ctx context.Context, p *process) (err error) {
			tags[i], err = x.readTag(ctx, p)
			return err
		})
	}
	w.runCommands(func() { finished = true }, reads...)
	for end := w.now + time.Minute; !finished && w.now < end; {
		w.run(w.now + 100*time.Millisecond)
	}
	if !finished {
		return nil
	}
	return tags
}
