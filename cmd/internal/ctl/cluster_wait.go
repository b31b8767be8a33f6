package ctl

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

const (
	changePollInterval = 500 * time.Millisecond
	// changeReportInterval is the time between two lines of progress. It is also the time without
	// progress after which a terminal shows what the change is waiting for.
	changeReportInterval = 3 * time.Second
)

// changeTracker follows one topology change through status reports, which may come from any node.
// It does no I/O. The cluster keeps no record of an ended change, so the tracker infers the outcome
// from the ring.
type changeTracker struct {
	id    string
	epoch uint64 // the highest epoch seen, at least that of the commit
	// last is the latest status that shows the change. Until there is one, it is a status from
	// before the commit. In both cases it has the old ring.
	last *api.StatusResponse
}

type changeState int

const (
	changeUnknown changeState = iota // the status is outdated
	changeRunning
	changeCompleted
	changeAborted
)

// observe returns the state of the change according to s.
func (t *changeTracker) observe(s *api.StatusResponse) changeState {
	ring := s.GetRing()
	if ring.GetEpoch() < t.epoch {
		return changeUnknown
	}
	isNewEpoch := ring.GetEpoch() > t.epoch
	t.epoch = ring.GetEpoch()
	switch {
	case s.GetTransition().GetId() == t.id:
		t.last = s
		return changeRunning
	case ring.GetStage() != "" && (isNewEpoch || s.GetTransition() == nil):
		// A node reads the ring before the transition, so this ring may predate the end.
		return changeUnknown
	case t.tookEffect(s):
		return changeCompleted
	}
	return changeAborted
}

// tookEffect reports whether the change, which has ended before s, was completed.
func (t *changeTracker) tookEffect(s *api.StatusResponse) bool {
	old, ring := t.last.GetRing(), s.GetRing()
	if change := t.last.GetTransition(); change.GetId() == t.id {
		if change.GetStage() == "switch" || change.GetStage() == "clean-up" { // too late for an abort
			return true
		}
		if !sameMembers(ring.GetMembers(), old.GetNext()) {
			return false
		}
	}
	isGone := func(m *api.MemberState) bool { // a change can also remove a node that never joined
		return !slices.ContainsFunc(s.GetMembers(), func(o *api.MemberState) bool { return o.GetMember().GetId() == m.GetMember().GetId() })
	}
	return !sameMembers(ring.GetMembers(), old.GetMembers()) || ring.GetReplicas() != old.GetReplicas() || slices.ContainsFunc(t.last.GetMembers(), isGone)
}

// sameMembers reports whether a and b have the same nodes with the same weights, in any order.
func sameMembers(a, b []*api.Member) bool {
	return len(a) == len(b) && !slices.ContainsFunc(a, func(m *api.Member) bool {
		return !slices.ContainsFunc(b, func(o *api.Member) bool { return o.GetId() == m.GetId() && memberOf(o).Weight == memberOf(m).Weight })
	})
}

// pollOrder returns the names of the members in the order in which a poll should try them. Each
// poll starts with a different node, because a node that is cut off from the cluster would report
// the change forever. The nodes that are not up come last, because they may cost a timeout.
func (t *changeTracker) pollOrder(members []*api.Member, turn int) []string {
	var up, others []string
	for i := range members {
		name := members[(turn+i)%len(members)].GetName()
		if slices.ContainsFunc(t.last.GetMembers(), func(m *api.MemberState) bool { return m.GetMember().GetName() == name && m.GetState() != "up" }) {
			others = append(others, name)
		} else {
			up = append(up, name)
		}
	}
	return append(up, others...)
}

// progress returns the progress of the current stage, summed over all nodes. Its Kind is the stage.
func (t *changeTracker) progress() copyProgress {
	change := t.last.GetTransition()
	if change.GetId() != t.id {
		return copyProgress{Kind: "committed"}
	}
	sum := &api.Copy{Kind: change.GetStage()}
	for _, c := range t.last.GetCopies() {
		if c.GetKind() == sum.Kind {
			sum.BytesDone += c.GetBytesDone()
			sum.BytesTotal += c.GetBytesTotal()
			sum.BytesPerSecond += c.GetBytesPerSecond()
			sum.SecondsLeft = max(sum.SecondsLeft, c.GetSecondsLeft())
		}
	}
	if sum.Kind != "verify" { // unlike the copies, these totals include finished nodes and earlier attempts
		sum.BytesDone, sum.BytesTotal = change.GetBytesMoved(), max(change.GetBytesPlanned(), change.GetBytesMoved())
	}
	return copyProgressOf(sum)
}

// awaitChange waits until the change of t has ended. It returns an error if the change was aborted.
// It keeps trying while no node answers, because the change survives a restart of all nodes.
func (a *app) awaitChange(ctx context.Context, c *client.Client, t *changeTracker) error {
	display := &changeDisplay{app: a, bar: a.newChangeBar()}
	defer func() { display.bar.Finish() }()
	for turn := 0; ; turn++ {
		state, err := a.pollChange(ctx, c, t, turn)
		switch {
		case state == changeCompleted:
			return nil
		case state == changeAborted:
			return &statusError{
				code: exitUnavailable, suggestion: "kvctl cluster status",
				err: fmt.Errorf("change %s was aborted; the ring is at epoch %d", t.id, t.epoch),
			}
		case ctx.Err() != nil:
		case err != nil:
			display.update(t.progress(), "a node to report the progress: "+err.Error(), time.Now())
		case state == changeRunning:
			display.update(t.progress(), strings.Join(t.last.GetTransition().GetWaiting(), "; "), time.Now())
		}
		select {
		case <-time.After(changePollInterval):
		case <-ctx.Done():
			display.bar.Finish()
			fmt.Fprintf(a.stderr, "the change continues in the background; kvctl cluster status shows it, and kvctl cluster abort %s cancels it\n", t.id)
			return ctx.Err()
		}
	}
}

// pollChange asks the members, and then any node that answers. A forwarded port may lead only to a
// node that has left.
func (a *app) pollChange(ctx context.Context, c *client.Client, t *changeTracker, turn int) (changeState, error) {
	state, failed := a.pollNodes(ctx, c, t, t.pollOrder(c.Members(), turn))
	if failed == nil {
		return state, nil
	}
	_, node, err := c.Cluster(ctx)
	if err != nil {
		return state, failed
	}
	return a.pollNodes(ctx, c, t, []string{node})
}

// pollNodes asks one node after another until it learns the state of the change. If it does not,
// it returns the error of the last node that has failed or is behind.
func (a *app) pollNodes(ctx context.Context, c *client.Client, t *changeTracker, nodes []string) (_ changeState, failed error) {
	for _, node := range nodes {
		s, err := a.statusAt(ctx, c, node)
		if err != nil {
			failed = wrapCallError("cluster status", node, err)
		} else if state := t.observe(s); state != changeUnknown {
			return state, nil
		} else if epoch := s.GetRing().GetEpoch(); epoch < t.epoch {
			failed = fmt.Errorf("node %s is still at epoch %d of %d", node, epoch, t.epoch)
		}
	}
	return changeUnknown, failed
}

func (a *app) statusAt(ctx context.Context, c *client.Client, node string) (*api.StatusResponse, error) {
	const leastTimeout = 5 * time.Second // a node waits for its peers and for etcd before it answers
	cluster, err := c.ClusterAt(node)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, max(a.conn.timeout, leastTimeout))
	defer cancel()
	return cluster.Status(ctx, &api.StatusRequest{})
}

// changeDisplay shows the progress of a change on stderr, as a bar or as a series of lines.
type changeDisplay struct {
	app *app
	bar *cli.Progress // nil unless stderr is a terminal

	last     copyProgress
	advanced time.Time // when the stage or the bytes of last changed
	printed  time.Time // when the last line was printed
	waiting  string    // the last reason that was printed above the bar
}

func (a *app) newChangeBar() *cli.Progress { return cli.NewProgress(a.stderr, "committed", "bytes", 0) }

// update shows p. waiting describes what the stage is waiting for, and may be empty.
func (d *changeDisplay) update(p copyProgress, waiting string, now time.Time) {
	if p.Kind != d.last.Kind || p.Done != d.last.Done {
		d.advanced = now
	}
	isDue := p.Kind != d.last.Kind || now.Sub(d.printed) >= changeReportInterval
	isBlocked := waiting != "" && now.Sub(d.advanced) >= changeReportInterval
	d.last = p
	text := p.bytesText()
	if p.Seconds != nil {
		text += ", " + p.rateText() + ", " + p.timeLeftText() + " left"
	}
	switch {
	case !isDue:
	case d.bar == nil && isBlocked:
		d.printed = now
		fmt.Fprintf(d.app.stderr, "%s: %s; waiting for %s\n", p.Kind, text, waiting)
	case d.bar == nil:
		d.printed = now
		fmt.Fprintf(d.app.stderr, "%s: %s\n", p.Kind, text)
	case isBlocked && waiting != d.waiting: // the reason is too long for the line of the bar
		d.printed, d.waiting = now, waiting
		d.bar.Finish()
		fmt.Fprintf(d.app.stderr, "%s: waiting for %s\n", p.Kind, waiting)
		d.bar = d.app.newChangeBar()
	}
	d.bar.Show(p.Kind, int64(p.Done), int64(p.Total), text)
}
