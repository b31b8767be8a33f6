package service

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/quorum"
)

// A skewed node rejects every operation. A node whose clock is unchecked is isolated as far as it
// knows, and serves all operations that do not depend on the time. It starts a TTL or judges expiry
// only if one replica suffices for the operation. If others answer, the isolation is over, and the
// next probe will check the clock.

// checkWriteTime returns an error if the write q must not proceed with the reading now. needsPeers
// is true unless one replica suffices for the write.
func (c *call) checkWriteTime(now clockoffset.Reading, q interface{ GetSince() uint64 }, needsPeers bool) error {
	if now.Checked {
		return checkSince(distrib.Timestamp(q.GetSince()), now, c.linearizable)
	}
	if v, ok := q.(valueRequest); ok && v.GetTtlMs() > 0 && needsPeers {
		return clockoffset.ErrUnchecked
	}
	return nil
}

// expiryTime returns the time, in Unix milliseconds, by which to judge the result of a get.
func (s *Server) expiryTime(r *quorum.ReadResult) (int64, error) {
	if !slices.ContainsFunc(r.Record, func(v distrib.Sibling) bool { return v.Value.Expires != 0 }) {
		return noExpiry, nil
	}
	now, err := s.opts.Time.Now()
	if err == nil && !now.Checked && len(r.Acks) > 1 {
		err = clockoffset.ErrUnchecked
	}
	return now.Earliest.UnixMilli(), err
}
