package service

import (
	"context"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Cutoff separates the versions that a bulk deletion removes from those that were written later.
// The zero value covers no version.
type Cutoff distrib.Timestamp

// Covers reports whether the deletion removes a version with the timestamp t. now is the cluster's
// time in Unix milliseconds.
func (c Cutoff) Covers(t distrib.Timestamp, now int64) bool {
	return c != 0 && (t <= distrib.Timestamp(c) || IsFromWrongClock(t, now))
}

// IsFromWrongClock reports whether t is further ahead of now, in Unix milliseconds, than the
// timestamp of any current write. It then stems from a clock that has since been corrected.
func IsFromWrongClock(t distrib.Timestamp, now int64) bool {
	return t > distrib.TimestampOf(time.UnixMilli(now).Add(maxSinceAhead))
}

func (c Cutoff) coveredVersions(r core.Record, now int64) core.Record {
	return slices.DeleteFunc(slices.Clone(r), func(s distrib.Sibling) bool { return !c.Covers(s.Value.Time, now) })
}

type cutoffKey struct{}

// WithCutoff returns a context for a bulk deletion in this process.
//
// A scan then returns only the versions that c covers, and their context.
//
// An eventual delete replaces only its context, and takes c as its timestamp. It therefore loses to
// later writes under last-write-wins too.
func WithCutoff(ctx context.Context, c Cutoff) context.Context {
	return context.WithValue(ctx, cutoffKey{}, c)
}

func cutoffOf(ctx context.Context) Cutoff {
	c, _ := ctx.Value(cutoffKey{}).(Cutoff)
	return c
}
