package wal

import (
	"fmt"
	"slices"
	"time"
)

// Commit blocks until the guarantee of policy p holds for all records up to pos, a position that
// Append returned. After the log has failed, Commit returns nil only for positions that are
// durable.
func (l *Log) Commit(pos Position, p Policy) error {
	l.mu.Lock()
	if !pos.After(l.synced) {
		l.mu.Unlock()
		return nil
	}
	if end := l.current().end(); pos.After(end) {
		l.mu.Unlock()
		return fmt.Errorf("commit record %d of log %d: the position is past the last appended record, which is record %d of log %d",
			pos.Records, pos.Segment, end.Records, end.Segment)
	}
	switch p {
	case PerWrite:
		return l.syncTo(pos)
	case PerSecond:
		return l.commitPerSecond()
	}
	defer l.mu.Unlock()
	if err := l.checkUsable(); err != nil {
		return err
	}
	if l.unwrittenSince.IsZero() {
		l.unwrittenSince = l.opts.Now()
		l.wake()
	}
	return nil
}

// syncTo blocks until all records up to pos are durable. The caller holds l.mu, and syncTo releases
// it.
func (l *Log) syncTo(pos Position) error {
	if !pos.After(l.synced) {
		l.mu.Unlock()
		return nil
	}
	for _, g := range l.inflight {
		if !pos.After(g.end) {
			g.commits++
			return l.wait(g)
		}
	}
	return l.joinPending(1)
}

// joinPending joins the pending group, which will sync all records appended so far, and waits for
// its result. If there is no pending group, the caller creates one and leads it. The caller holds
// l.mu, and joinPending releases it.
//
// commits is 1 for PerWrite commits and SyncAll, and 0 for syncs on behalf of PerSecond. A group
// with commits predicts more small syncs, so the log prepares for them (see zeroAhead).
func (l *Log) joinPending(commits uint64) error {
	if err := l.checkUsable(); err != nil {
		l.mu.Unlock()
		return err
	}
	if g := l.pending; g != nil {
		g.commits += commits
		return l.wait(g)
	}
	g := &group{sync: true, commits: commits}
	l.pending = g
	l.runGroup(g)
	l.mu.Unlock()
	return g.err
}

// commitPerSecond blocks while the oldest unsynced PerSecond commit is at least syncLimit old. The
// caller holds l.mu, and commitPerSecond releases it.
func (l *Log) commitPerSecond() error {
	for {
		if err := l.checkUsable(); err != nil {
			l.mu.Unlock()
			return err
		}
		now := l.opts.Now()
		g, since := l.oldestUnsynced()
		if since.IsZero() || now.Sub(since) < syncLimit {
			if l.unsyncedSince.IsZero() {
				l.unsyncedSince = now
				l.wake()
			}
			l.mu.Unlock()
			return nil
		}
		var err error
		if g != nil {
			err = l.wait(g)
		} else {
			err = l.joinPending(0)
		}
		if err != nil {
			return err
		}
		l.mu.Lock()
	}
}

// oldestUnsynced returns the in-flight group that covers the oldest unsynced PerSecond commit, and
// the time of that commit. The group is nil if none covers the commit yet. The time is zero if
// there is no such commit.
func (l *Log) oldestUnsynced() (*group, time.Time) {
	for _, g := range l.inflight {
		if !g.unsyncedSince.IsZero() {
			return g, g.unsyncedSince
		}
	}
	return nil, l.unsyncedSince
}

// background writes and syncs the records that no caller is waiting for. It runs until l.quit is
// closed.
func (l *Log) background() {
	defer close(l.bgDone)
	timer := time.NewTimer(writeIdle)
	defer timer.Stop()
	for {
		if again := l.tick(); again > 0 {
			timer.Reset(again)
		} else {
			timer.Stop()
		}
		select {
		case <-l.quit:
			return
		case <-l.kick:
		case <-timer.C:
		}
	}
}

// tick performs the background write or sync that is due, if any. It returns the delay until the
// next tick, or 0 if no tick is needed before the next call to wake.
func (l *Log) tick() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.checkUsable() != nil {
		return 0
	}
	limit := l.backlogLimit()
	switch now := l.opts.Now(); {
	case expired(now, l.unsyncedSince, syncEvery):
		_ = l.joinPending(0) // releases l.mu; an error is kept in l.err
		l.mu.Lock()
	case expired(now, l.unwrittenSince, writeIdle), l.unwritten >= writeTrigger(limit), slices.ContainsFunc(l.segs, (*segment).needsFinish):
		l.runGroup(&group{})
	}
	if l.err != nil {
		return 0
	}
	now := l.opts.Now()
	next := time.Duration(0)
	for _, due := range []struct {
		since time.Time
		after time.Duration
	}{{l.unsyncedSince, syncEvery}, {l.unwrittenSince, writeIdle}} {
		if due.since.IsZero() {
			continue
		}
		if d := max(due.since.Add(due.after).Sub(now), time.Millisecond); next == 0 || d < next {
			next = d
		}
	}
	return next
}

// expired reports whether since is nonzero and at least age before now.
func expired(now, since time.Time, age time.Duration) bool {
	return !since.IsZero() && now.Sub(since) >= age
}
