package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// hasDisaster reports whether a seed ends with the loss of several nodes and a forced recovery.
func hasDisaster(seed uint64) bool { return seed%8 == 2 }

// recoveryTimeout is how long the operator watches a forced recovery before repeating it.
const recoveryTimeout = 25 * time.Second

// recoverFromDisaster destroys at least two members of a cluster that has converged. Each of them
// is gone for good or comes back with an empty disk, and the metadata store may be lost too. An
// operator then forces a recovery while further nodes crash and pause.
//
// A key must survive if one of its owners does, and every key must be usable afterwards.
func (w *world) recoverFromDisaster() {
	w.unobserved = true
	var members []*node
	for _, m := range w.meta.topology.Members {
		members = append(members, w.nodes[m.ID-1])
	}
	w.rng.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	intact := members[:1+w.rng.IntN(len(members)-2)]
	want, versions := map[string]core.Record{}, map[string]uint64{}
	for _, key := range w.keys {
		for _, n := range w.owners(key) {
			versions[string(key)] = max(versions[string(key)], registerOn(n.store, key).Value.Version)
			if slices.Contains(intact, n) {
				want[string(key)] = must(n.data(key))
			}
		}
	}
	for _, n := range intact {
		mustNot(n.store.Apply(nil, core.SyncNow))
	}
	for _, n := range members[len(intact):] {
		w.trace("destroyed", n.id, 0)
		n.kill(0)
		n.store, n.cached, n.backups, n.left = n.newStore(), nil, nil, w.chance(600)
		n.start()
	}
	w.meta.isLost = w.chance(500)
	w.faultKinds = []fault{crash, restart, pause, cutLink}
	commands := []command{w.forceRecovery}
	for _, key := range w.keys {
		commands = append(commands, w.readAfterDisaster(key, versions[string(key)]))
	}
	if !w.runUnderFaults("the forced recovery", commands...) {
		return
	}
	w.stats.Recoveries++
	w.checkSurvivors(want)
}

// checkSurvivors checks that the owners of each key have the versions that survived a disaster.
func (w *world) checkSurvivors(want map[string]core.Record) {
	for _, key := range w.keys {
		for _, n := range w.owners(key) {
			got := must(n.data(key))
			if slices.ContainsFunc(want[string(key)], func(v distrib.Sibling) bool { return !vclock.Covers(got, v.Dot) }) {
				w.history.violation(w, "%q: after the forced recovery, %s has %s, but a survivor had %s",
					key, n.name(), recordString(got), recordString(want[string(key)]))
			}
		}
	}
}

// forceRecovery is kvctl cluster recover.
func (w *world) forceRecovery(ctx context.Context, p *process) error {
	if p.View() == nil {
		return errBroken
	}
	q := &api.RecoverRequest{}
	t := p.View().Topology
	for _, m := range slices.Concat(t.Members, t.Joining) { // a cached topology may predate the end of a join
		if w.nodes[m.ID-1].left {
			q.Lost = append(q.Lost, m.Name)
		}
	}
	if _, err := p.Recover(ctx, q); err != nil {
		return err
	}
	for end := w.now + recoveryTimeout; ; {
		waiting := must(p.Progress(ctx, &api.RecoveryProgressRequest{})).Waiting
		if len(waiting) == 0 {
			return nil
		}
		if w.now > end || sched.Sleep(ctx, scheduler{p}, 500*time.Millisecond) != nil {
			return fmt.Errorf("the recovery is waiting: %v", waiting)
		}
	}
}

// readAfterDisaster returns the command that reads a key linearizably, and checks that its fencing
// version is above any from before the disaster.
func (w *world) readAfterDisaster(key []byte, before uint64) command {
	x := &operation{Step: check.Step{Key: string(key)}, level: levelLinearizable}
	return func(ctx context.Context, p *process) error {
		r, err := await(ctx, p, func(_ time.Time, done func(*api.SessionResponse, error)) {
			p.after(0, func() {
				cancel := p.Service.Start(context.Background(), x.request(getRequest, false), func(r *api.SessionResponse) { done(r, nil) })
				p.after(attemptTimeout, func() { cancel(context.DeadlineExceeded) })
			})
		})
		switch {
		case err != nil:
			return err
		case r.GetFailure() != nil:
			return errors.New(r.GetFailure().Message)
		case r.GetGet().Version <= before && w.meta.topology.Reaping.Floor.Minimum > 0:
			w.history.violation(w, "%q: the version was %d before the forced recovery, and is %d after it", key, before, r.GetGet().Version)
		}
		return nil
	}
}
