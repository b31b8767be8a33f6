package httpapi

import (
	"context"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
)

// rereadPause spaces the reads of a request while the replicas disagree about its key.
const rereadPause = 50 * time.Millisecond

// readChanged reads the key until it satisfies If-None-Match, or until x.wait has passed.
func (x *requestState) readChanged() (*api.GetResponse, error) {
	if x.condition.noneMatch == nil {
		return nil, Invalid("the parameter wait needs the header If-None-Match, with the ETag of an earlier GET")
	}
	// A fallback may not have the key, which would look like a delete.
	x.level = &api.Level{Consistency: x.level.GetConsistency(), Strict: true}
	ctx, cancel := context.WithTimeout(x.r.Context(), x.wait)
	defer cancel()
	for pause := time.Duration(0); ; pause = rereadPause {
		g, err := x.read()
		if err != nil {
			return nil, waitFailure(errorOf(err))
		}
		if ctx.Err() != nil || x.condition.noneMatchHolds(entityTag(g.Siblings)) {
			return g, nil
		}
		tag := api.WatchTag(x.key, g.Siblings)
		x.memory.Release()
		time.Sleep(pause)
		if f := x.awaitChange(ctx, tag); f != nil {
			return nil, waitFailure(failureError(f))
		}
	}
}

// waitFailure adapts the suggestion of e, because a wait is always strict.
func waitFailure(e *Error) *Error {
	e.Suggestion = strings.ReplaceAll(e.Suggestion, "without strict=true", "without wait")
	return e
}

// awaitChange returns nil once the key has another tag, or ctx is done.
func (x *requestState) awaitChange(ctx context.Context, tag uint64) *api.Failure {
	ended := make(chan *api.Failure, 1)
	q := &api.WatchRequest{Namespace: x.namespace, Key: x.key, Level: x.level, Tag: tag}
	stop := x.StartWatch(ctx, q, func(f *api.Failure) { ended <- f })
	defer stop()
	select {
	case f := <-ended:
		return f
	case <-ctx.Done():
		return nil
	}
}
