package server

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
)

// TestJobsShareRates runs a job with many large pages against a job with one record at a time.
func TestJobsShareRates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := connectedServer(t, n1, slowNetwork{})
		repairs := s.repairOptions(nil)
		for name, c := range map[string]struct{ pages, records transfer.Pacer }{
			"backup and rebuild": {s.Backup.Pacer, repairs.Copies}, "periodic repair and digests": {repairs.Comparisons, repairs.Digests},
			"topology and reclaim": {s.rebalancerOptions(nil).Pacer, s.newReclaimer().Pacer}, "backup and reclaim": {s.Backup.Pacer, s.newReclaimer().Pacer},
		} {
			const seconds = 10
			run := func(p transfer.Pacer, callers, bytes int) *atomic.Int64 {
				ctx, cancel := context.WithCancel(t.Context())
				time.AfterFunc(seconds*time.Second, cancel)
				var total atomic.Int64
				for range callers {
					go func() {
						for p.Throttle(ctx, bytes) == nil {
							total.Add(int64(bytes))
						}
					}()
				}
				return &total
			}
			pages, records := run(c.pages, 16, 1<<20), run(c.records, 1, 4<<10)
			time.Sleep(2 * seconds * time.Second)
			require.InEpsilon(t, seconds*c.pages.Rate/2, pages.Load(), 0.05, name)
			require.InEpsilon(t, seconds*c.pages.Rate/2, records.Load(), 0.05, name)

			alone := run(c.pages, 1, 1<<20)
			time.Sleep(2 * seconds * time.Second)
			require.InEpsilon(t, seconds*c.pages.Rate, alone.Load(), 0.05, name)
		}
	})
}
