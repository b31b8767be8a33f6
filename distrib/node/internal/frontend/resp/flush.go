package resp

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
)

// Overview of a flush
//
// A flush (FLUSHDB or FLUSHALL) deletes the versions whose timestamps are at most its cutoff:
//
//  1. It scans for the latest timestamp. The local clock is not an upper bound, because a
//     hybrid clock runs ahead after a restart.
//  2. It announces itself. All nodes pause their updates, such as INCR and EXPIRE, which would
//     otherwise rewrite an old value with a timestamp after the cutoff. Writes to several keys
//     pause too.
//  3. It reads the nodes' clocks. The cutoff is the latest of them and of the result of step 1.
//  4. It waits until every clock has passed the cutoff.
//  5. It announces the cutoff. The updates resume, and delete an old value before they use its key.
//  6. It scans again, and deletes exactly the versions that the cutoff covers.
//  7. It announces its end, and asks whether any update has missed the announcements.
//
// Step 1 makes the cutoff cover every write that was acknowledged before the flush. The flush has
// no effect before step 5, and a write that begins after step 4 is later than the cutoff. Neither
// fact depends on the announcements, so a flush does not need all nodes. A node that can update a
// key reaches a majority of its replicas, and one of those relays the announcements if necessary.
//
// A node that returns from a restart or a partition can still update an old value before it
// receives an announcement. Step 6 cannot distinguish the result from a later write, so the flush
// then replies UNKNOWN.

const errFlushDisabled command.Error = "ERR FLUSHALL, and FLUSHDB in database 0, are disabled, because they delete the keys of all applications; " +
	"use FLUSHDB in a database from 1 to 15, or start the node with --resp-allow-flush"

const (
	errFlushMissedWrongClock command.Error = unknownCode + "the flush may have missed values that were written with a wrong clock; repeat it"
	errFlushMissedUpdate     command.Error = unknownCode + "a node has restarted or was unreachable during the flush, " +
		"and a command such as INCR or EXPIRE may have kept an old value; repeat the flush"
)

func checkFlushMode(args [][]byte) error {
	if len(args) > 1 || (len(args) == 1 && command.Name(args[0]) != "sync" && command.Name(args[0]) != "async") {
		return command.ErrSyntax
	}
	return nil
}

func (c *conn) flushDatabase(args [][]byte) (command.Reply, error) {
	if err := cmp.Or(checkFlushMode(args), c.checkWrite()); err != nil {
		return command.Null, err
	}
	if c.selection.Database == 0 && !c.server.opts.AllowFlush {
		return command.Null, errFlushDisabled
	}
	return command.OK, c.deleteAll("", c.namespace())
}

// flushAll flushes the databases in which the client may write. A client with a namespace of its
// own flushes only that and the selected database, because it shares the others with other tenants.
func (c *conn) flushAll(args [][]byte) (command.Reply, error) {
	if err := cmp.Or(checkFlushMode(args), c.checkWrite()); err != nil {
		return command.Null, err
	}
	if !c.server.opts.AllowFlush {
		return command.Null, errFlushDisabled
	}
	names := slices.Compact([]string{c.baseNamespace, c.namespace()})
	if c.baseNamespace == "" {
		names = append([]string{""}, databaseNamespaces...)
	}
	var writable []string
	for _, name := range names {
		if c.caller.CanWrite(name) && c.server.hasNamespace(name) {
			writable = append(writable, name)
		}
	}
	return command.OK, c.deleteAll("", writable...)
}

// flush is the state of a FLUSHDB or FLUSHALL that this node coordinates.
type flush struct {
	*conn
	announcer  Announcer
	id         uint64
	prefix     string
	namespaces []string
	cutoff     service.Cutoff // 0 before step 5

	mustRescan atomic.Bool // a delete may have missed a covered version
}

// deleteAll flushes the keys that start with prefix.
func (c *conn) deleteAll(prefix string, namespaces ...string) error {
	release, err := c.admit()
	if err != nil {
		return err
	}
	defer release()
	c.server.opts.Logger.Info("a Redis client is deleting all keys", "namespaces", namespaces, "caller", c.caller.String(), "from", c.net.RemoteAddr().String())
	f := &flush{conn: c, announcer: Announcer{c.server.opts.Cluster, c.server.store.flushes}, id: rand.Uint64(), prefix: prefix, namespaces: namespaces}
	latest, firstWrong, err := f.surveyTimestamps()
	if err != nil {
		return err
	}
	if err := f.awaitTime(latest, f.now()); err != nil { // shortens the pause of the updates
		return err
	}
	err = f.deleteAnnounced(latest)
	unaware, isKnown := f.announcer.end(f.announcement())
	switch now := f.now().UnixMilli(); {
	case err != nil:
		return err
	case !f.cutoff.Covers(firstWrong, now):
		return errFlushMissedWrongClock
	case !isKnown || !f.cutoff.Covers(unaware, now):
		return errFlushMissedUpdate
	}
	return nil
}

// deleteAnnounced performs steps 2 to 6. latest is the result of step 1.
func (f *flush) deleteAnnounced(latest distrib.Timestamp) error {
	if err := f.pauseUpdates(); err != nil {
		return err
	}
	latest = max(latest, f.announce()) // a node may have proposed a forwarded update since its first answer
	if err := f.whileAnnounced(func() error { return f.awaitTime(latest, f.announcer.slowestClock()) }); err != nil {
		return err
	}
	f.cutoff = service.Cutoff(latest)
	f.announce()
	if err := f.whileAnnounced(f.deleteCovered); err != nil || !f.mustRescan.Load() {
		return err
	}
	return f.whileAnnounced(f.deleteCovered)
}

func (f *flush) now() time.Time {
	now, _ := f.server.opts.Now() // the scans and the deletes report a wrong clock
	return now
}

// surveyTimestamps performs step 1. A flush cannot wait for timestamps from a wrong clock, so
// latest ignores them. firstWrong is the earliest of those.
//
// The scan cannot show that a namespace is empty, because it may miss a value that RENAME moves.
func (f *flush) surveyTimestamps() (latest, firstWrong distrib.Timestamp, err error) {
	firstWrong = math.MaxUint64
	err = f.scanCovered(math.MaxUint64, func(_ location, e *api.ScanEntry) error {
		for _, v := range e.Siblings {
			if t := distrib.Timestamp(v.Time); service.IsFromWrongClock(t, f.now().UnixMilli()) {
				firstWrong = min(firstWrong, t)
			} else {
				latest = max(latest, t)
			}
		}
		return nil
	})
	return latest, firstWrong, err
}

// scanCovered visits the keys that have a value that cutoff covers. It repairs the replicas,
// because a write on a minority must not hide a version that other quorums still read.
func (f *flush) scanCovered(cutoff service.Cutoff, visit func(location, *api.ScanEntry) error) error {
	ctx := admission.WithContinuation(service.WithCutoff(f.server.closing, cutoff))
	for _, name := range f.namespaces {
		q := &api.ScanRequest{Namespace: name, Prefix: []byte(f.prefix), Repair: true}
		if err := f.scan(ctx, q, func(e *api.ScanEntry) error { return visit(location{name, string(e.Key)}, e) }); err != nil {
			return err
		}
	}
	return nil
}

// awaitTime waits until a clock has passed t. now is the current reading of that clock.
func (f *flush) awaitTime(t distrib.Timestamp, now time.Time) error {
	select {
	case <-time.After(time.UnixMilli(t.Millis() + 1).Sub(now)):
		return nil
	case <-f.server.closing.Done():
		return errShuttingDown
	}
}

func (f *flush) announcement() Announcement {
	return Announcement{ID: f.id, Namespaces: f.namespaces, Cutoff: f.cutoff}
}

func (f *flush) announce() (latestClock distrib.Timestamp) {
	answer, _ := f.announcer.announce(f.server.closing, f.announcement())
	return answer.Clock
}

// pauseUpdates performs step 2. A restart, or a write in any namespace, can leave a hybrid clock so
// far ahead that the updates would time out in step 4. In that case, pauseUpdates resumes them,
// waits for that time, and pauses them again. It needs a new ID, because nodes ignore an ended one.
func (f *flush) pauseUpdates() error {
	const maxAhead = time.Second
	latest := f.announce()
	if latest <= distrib.TimestampOf(f.now().Add(maxAhead)) {
		return nil
	}
	f.announcer.end(f.announcement())
	if err := f.awaitTime(latest, f.now()); err != nil {
		return err
	}
	f.id = rand.Uint64()
	f.announce()
	return nil
}

// whileAnnounced runs step, and renews the announcement until step returns.
func (f *flush) whileAnnounced(step func() error) error {
	result := make(chan error)
	go func() { result <- step() }()
	for {
		select {
		case err := <-result:
			return err
		case <-time.After(flushRenewal):
			f.announce()
		}
	}
}

// deleteCovered performs step 6.
func (f *flush) deleteCovered() error {
	keys := f.newKeyGroup(command.Delete)
	err := f.scanCovered(f.cutoff, func(at location, e *api.ScanEntry) error {
		seen, hasSiblings := e.Context, len(e.Siblings) > 1 // the deletes must not retain the values
		keys.start(nil, func() error {
			return f.gate.run(func() error { return f.deleteVersions(at, seen, hasSiblings) })
		})
		if keys.stopped.Err() != nil {
			return errShuttingDown // if a delete has failed, wait returns that error instead
		}
		return nil
	})
	if err != nil {
		keys.start(nil, func() error { return err })
	}
	return keys.wait()
}

// coversAll reports whether a key has a value, and the cutoff covers all of its siblings.
func (f *flush) coversAll(r *api.GetResponse, now int64) bool {
	isLater := func(v *api.Sibling) bool { return !f.cutoff.Covers(distrib.Timestamp(v.Time), now) }
	return len(r.GetSiblings()) > 0 && !slices.ContainsFunc(r.Siblings, isLater)
}

// deleteVersions deletes the versions in the context seen, and none that the cutoff does not cover.
//
// It prefers a swap, which also cancels an update that only a minority has accepted. That update
// could otherwise bring the old value back. A swap cannot delete only some siblings, and under
// last-write-wins its tombstone could hide a concurrent write. Those cases need an eventual delete.
// So does a key whose siblings are too large for a swap.
func (f *flush) deleteVersions(at location, seen []byte, hasSiblings bool) error {
	s := &f.server.store
	ctx := admission.WithContinuation(f.ctx)
	absent, err := s.emptyEntry()
	if err != nil {
		return err
	}
	ns, _ := s.namespaces().Find(at.namespace) // the service reports an unknown namespace
	mustSwap := ns.Promotes() == distrib.PromoteAlways
	needsMajority := f.level == linearizable || f.level.Consistency == api.Consistency_QUORUM
	if mustSwap || (needsMajority && !ns.LastWriteWins()) {
		r, err := s.swap(ctx, at, &state{Entry: absent, context: seen}, 0, commandTimeout)
		// A transaction that the swap has had to settle may have written before the cutoff.
		if err == nil && !r.Swapped && f.coversAll(r.Current, absent.Now) {
			r, err = s.swap(ctx, at, &state{Entry: absent, context: r.Current.Context}, 0, commandTimeout)
		}
		hasLaterSibling := len(r.GetCurrent().GetSiblings()) > 1 && !r.Swapped
		if hasLaterSibling { // seen lacks the write of such a transaction, and only a scan can add it
			f.mustRescan.Store(true)
		}
		mayBeTooLarge := hasSiblings && (isTooLarge(err) || isOverload(err)) // a large swap does not wait for memory
		if mustSwap || !(hasLaterSibling || mayBeTooLarge) {
			return err
		}
	}
	q := &api.PutRequest{Namespace: at.namespace, Key: []byte(at.key), Level: f.level}
	if f.level == linearizable {
		q.Level = &api.Level{Consistency: api.Consistency_QUORUM, Strict: true}
	}
	return s.writeEventual(service.WithCutoff(ctx, f.cutoff), q, &absent, seen, time.Now().Add(commandTimeout))
}
