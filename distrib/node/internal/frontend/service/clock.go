package service

import (
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/hlc"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
)

// A skewed node rejects every operation. A node whose clock is unchecked is isolated as far as it
// knows, and serves all operations that do not depend on the time. It starts a TTL or judges expiry
// only if one replica suffices for the operation. If others answer, the isolation is over, and the
// next probe will check the clock.

// checkTTL returns an error if a write must not start its TTL at the reading now. needsPeers is
// true unless one replica suffices for the write.
func checkTTL(now clockoffset.Reading, ttlMs uint64, needsPeers bool) error {
	if !now.Checked && ttlMs > 0 && needsPeers {
		return clockoffset.ErrUnchecked
	}
	return nil
}

// maxSinceAhead allows for a since that has been taken from a node's hybrid clock.
const maxSinceAhead = 2 * hlc.MaxAhead

// checkSince refuses a since from the future. The key's history would keep that time, and refuse
// later writes until it has passed.
//
// Lowering the time instead would be unsafe. A later attempt could present the original, and would
// seem to be younger than the evicted entry of its own operation.
func checkSince(since distrib.Timestamp, now clockoffset.Reading) error {
	if ahead := since.Millis() - now.Latest.UnixMilli(); now.Checked && ahead > maxSinceAhead.Milliseconds() {
		return fmt.Errorf("since is %d ms ahead of the cluster's time, the limit is %d ms: take it from the cluster, not from the client's clock",
			ahead, maxSinceAhead.Milliseconds())
	}
	return nil
}

// expiryTime returns the time, in Unix milliseconds, by which to judge the result of a get.
func (s *Server) expiryTime(r *quorum.ReadResult) (int64, error) {
	if !slices.ContainsFunc(r.Record, func(v distrib.Sibling) bool { return v.Value.Expires != 0 && !v.Value.Deleted }) {
		return noExpiry, nil
	}
	now, err := s.opts.Time.Now()
	if err == nil && !now.Checked && len(r.Acks) > 1 {
		err = clockoffset.ErrUnchecked
	}
	return now.Earliest.UnixMilli(), err
}
