package chaos

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// maxClockOffset is the default of kvnode's --max-clock-offset.
const maxClockOffset = 500 * time.Millisecond

// checkHistory checks the operations of all clients. No step is marked as lost or as judged by a
// wrong clock. For each key whose history is not linearizable, it writes an HTML visualization to
// dir.
func (r *Report) checkHistory(l *load, dir string) error {
	h := check.History{Replicas: ring.DefaultReplicas, ClockError: int64(maxClockOffset), GoodSkew: int64(2 * goodClockOffset)}
	steps := 0
	for _, u := range l.clients {
		steps += len(u.steps)
	}
	h.Steps = make([]check.Step, 0, steps) // a long run has millions
	index, violations := newDotIndex(l.clients)
	r.Violations = append(r.Violations, violations...)
	for _, u := range l.clients {
		r.Violations = append(r.Violations, u.violations...)
		for _, s := range u.steps {
			s.Read, s.Covered = index.resolve(s.Key, s.basis), index.resolve(s.Key, s.result)
			h.Steps = append(h.Steps, s.Step)
			r.countStep(&s.Step, u.number >= r.Clients)
		}
		u.steps = nil
	}
	for _, v := range check.Verify(h).Violations {
		if v.Message == check.NotLinearizable {
			page := filepath.Join(dir, v.Key+".html")
			f, err := os.Create(page)
			if err != nil {
				return err
			}
			if err := errors.Join(check.Visualize(f, h, v.Key), f.Close()); err != nil {
				return fmt.Errorf("draw %s: %w", page, err)
			}
			v.Message += ": see " + page
		}
		r.Violations = append(r.Violations, v)
	}
	return nil
}

// countStep adds a step of an eventual or a linearizable client to the totals.
func (r *Report) countStep(s *check.Step, linear bool) {
	read, ok := s.Op == distrib.OpID{}, s.Outcome == check.OK
	switch {
	case linear:
		r.Steps++
	case read:
		r.Gets++
	default:
		r.Writes++
	}
	switch {
	case ok && s.If == check.Overwrite:
		r.Overwrites++
	case ok && s.TTL > 0 && !s.Mismatch:
		r.Locks++
	case linear && read && s.Eventual:
		r.QuorumReads++
	}
	if ok && s.Eventual && s.Owners <= ring.DefaultReplicas/2 {
		r.Fallbacks++
	}
}
