package repair

import (
	"context"
)

// IndexingKind is the api.Copy.Kind of building the index of versions.
const IndexingKind = "versions"

// minReportedShare is the smallest unindexed share of the ring for which indexVersions reports its
// progress. It hides the small steps of recheckIfDue.
const minReportedShare = 0.01

// indexVersions completes the replica's index of versions. That replaces damaged entries, and
// continues a conversion that release 0.3.0 has begun.
func (s *Repairer) indexVersions(ctx context.Context) error {
	damaged := s.opts.Store.Lost()
	lost := damaged.Tokens()
	work := s.opts.Data.Versions.Unindexed().Without(lost)
	if len(work) == 0 {
		return nil
	}
	meter := s.opts.Meters.Start(IndexingKind, work.Share())
	defer meter.Stop()
	if work.Share() < minReportedShare {
		meter.Stop()
	}
	pace := s.opts.Digests.Pace(ctx)
	return s.opts.Data.IndexVersions(lost, func(share float64, bytes int) error {
		meter.Add(share, int64(bytes))
		return pace(bytes)
	})
}
