package resp

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
)

const (
	// A node forgets a flush that has not been announced for flushLease. That allows for a
	// renewal whose direct and relayed requests both time out.
	flushLease, flushRenewal = 7 * time.Second, time.Second

	errFlushStarting command.Error = "TRYAGAIN a flush of the database is waiting for the nodes' clocks; nothing was written"
)

// FlushTable orders the updates of a node with the flushes in the cluster; see flush.go. The zero
// value is an empty table. It is safe for concurrent use.
type FlushTable struct {
	mu      sync.Mutex
	flushes map[uint64]*announcedFlush
	batches map[chan struct{}]string // each running batch's namespace, by a channel that closes when it ends
	latest  latestUpdate
}

// latestUpdate bounds the timestamps that the updates of a node have written.
type latestUpdate struct {
	timestamp distrib.Timestamp // the highest of the successful updates; see ignoreWrongClock
	inDoubtAt time.Time         // when an update last ended with an unknown timestamp, or zero
}

// RecordStart must be called when a node starts, because the table does not know the updates of
// the previous process.
func (t *FlushTable) RecordStart() { t.recordDoubt() }

// recordDoubt records that an update with an unknown timestamp may have just ended.
func (t *FlushTable) recordDoubt() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.latest.inDoubtAt = time.Now()
}

// recordUpdate records the timestamp of a successful update. now is the cluster's time.
func (t *FlushTable) recordUpdate(timestamp distrib.Timestamp, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.latest.timestamp = max(ignoreWrongClock(t.latest.timestamp, now), timestamp)
}

// ignoreWrongClock returns t, or 0 if t is from a wrong clock. Every cutoff covers such a
// timestamp, but in a maximum it would hide the updates that the cutoff does not cover.
func ignoreWrongClock(t distrib.Timestamp, now time.Time) distrib.Timestamp {
	if service.IsFromWrongClock(t, now.UnixMilli()) {
		return 0
	}
	return t
}

// announcedFlush is a current or recent flush on any node.
type announcedFlush struct {
	namespaces []string
	earlier    []chan struct{} // the batches that do not know of the flush
	lease      *time.Timer
	unaware    *latestUpdate // a copy of FlushTable.latest from when the earlier batches had ended

	resumeOnce sync.Once
	resumed    chan struct{}
	cutoff     service.Cutoff // valid once resumed is closed; 0 if the flush was abandoned
}

func (f *announcedFlush) resume(cutoff service.Cutoff) {
	f.resumeOnce.Do(func() {
		f.cutoff = cutoff
		close(f.resumed)
	})
}

// apply records an announcement. It waits for the updates that began before the first announcement
// of that flush, and returns the bound on their timestamps.
func (t *FlushTable) apply(ctx context.Context, q Announcement) (unaware latestUpdate, _ error) {
	f := t.renew(q)
	if q.Ended {
		t.end(f)
	} else if q.Cutoff != 0 {
		f.resume(q.Cutoff)
	}
	for _, ended := range f.earlier {
		select {
		case <-ended:
		case <-ctx.Done():
			return latestUpdate{}, ctx.Err()
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if f.unaware == nil {
		f.unaware = new(t.latest)
	}
	return *f.unaware, nil
}

// renew extends the lease of a flush, and adds the flush if it is new.
func (t *FlushTable) renew(q Announcement) *announcedFlush {
	t.mu.Lock()
	defer t.mu.Unlock()
	if f := t.flushes[q.ID]; f != nil {
		f.lease.Reset(flushLease)
		return f
	}
	f := &announcedFlush{namespaces: q.Namespaces, resumed: make(chan struct{}), lease: time.AfterFunc(flushLease, func() { t.remove(q.ID) })}
	for ended, namespace := range t.batches {
		if slices.Contains(f.namespaces, namespace) {
			f.earlier = append(f.earlier, ended)
		}
	}
	if t.flushes == nil {
		t.flushes = map[uint64]*announcedFlush{}
	}
	t.flushes[q.ID] = f
	return f
}

// end resumes the updates. f stays in the table until its lease expires, so that a delayed
// announcement does not pause them again.
func (t *FlushTable) end(f *announcedFlush) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f.namespaces = nil
	f.resume(0)
}

func (t *FlushTable) remove(id uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if f := t.flushes[id]; f != nil {
		f.lease.Stop()
		f.resume(0)
		delete(t.flushes, id)
	}
}

// run calls batch with the latest cutoff of the flushes in a namespace, or with 0 if there is none.
// It fails if a flush has no cutoff by the deadline.
func (t *FlushTable) run(namespace string, deadline time.Time, batch func(service.Cutoff) error) error {
	ended := make(chan struct{})
	flushes := t.beginBatch(namespace, ended)
	defer t.endBatch(ended)
	var cutoff service.Cutoff
	for _, f := range flushes {
		select {
		case <-f.resumed:
			cutoff = max(cutoff, f.cutoff)
		case <-time.After(time.Until(deadline)):
			return errFlushStarting
		}
	}
	return batch(cutoff)
}

func (t *FlushTable) beginBatch(namespace string, ended chan struct{}) (flushes []*announcedFlush) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.batches == nil {
		t.batches = map[chan struct{}]string{}
	}
	t.batches[ended] = namespace
	for _, f := range t.flushes {
		if slices.Contains(f.namespaces, namespace) {
			flushes = append(flushes, f)
		}
	}
	return flushes
}

func (t *FlushTable) endBatch(ended chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.batches, ended)
	close(ended)
}
