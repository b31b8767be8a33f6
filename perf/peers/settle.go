package peers

import (
	"context"
	"time"
)

// The peers have no call that waits for background work, so waitIdle polls them. It requires
// idlePolls consecutive idle results, so that a gap between two compactions does not count as idle.
const (
	idlePolls        = 5
	idlePollInterval = 60 * time.Millisecond
)

// waitIdle waits until idle has returned true idlePolls times in a row, or until ctx is canceled.
func waitIdle(ctx context.Context, idle func() bool) error {
	tick := time.NewTicker(idlePollInterval)
	defer tick.Stop()
	for polls := 0; polls < idlePolls; {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
		polls++
		if !idle() {
			polls = 0
		}
	}
	return nil
}
