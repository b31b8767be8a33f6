package service

import (
	"fmt"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/hlc"
)

// The since of a linearizable write may have been taken from a node's hybrid clock.
const maxLinearizableSinceAhead = 2 * hlc.MaxAhead

// checkSince refuses a since from the future. The key's history would keep that time, and refuse
// later writes until it has passed.
//
// Lowering the time instead would be unsafe. A later attempt could present the original, and would
// seem to be younger than the evicted version of its own operation.
func checkSince(since distrib.Timestamp, now clockoffset.Reading, linearizable bool) error {
	limit := core.MaxEventualSinceAhead.Millis()
	if linearizable {
		limit = maxLinearizableSinceAhead.Milliseconds()
	}
	if ahead := since.Millis() - now.Latest.UnixMilli(); ahead > limit {
		return fmt.Errorf("since is %d ms ahead of the cluster's time, the limit is %d ms: take it from the cluster, not from the client's clock",
			ahead, limit)
	}
	return nil
}

// sinceOf returns the Since of an eventual write that arrives at now.
func sinceOf(q writeRequest, now clockoffset.Reading) distrib.Timestamp {
	if q.GetSince() == 0 && !q.GetRetried() {
		return distrib.TimestampOf(now.Earliest)
	}
	return distrib.Timestamp(q.GetSince())
}
