package loadgen

import (
	"context"
	"fmt"
)

// scan runs OpScan. Result.OK is the number of keys that have their last acknowledged version.
func (l *generator) scan(ctx context.Context) (r Result, err error) {
	target, ok := l.target.(Scanner)
	if !ok {
		return r, fmt.Errorf("%s does not support scans", l.job.Engine)
	}
	newest := make([]uint64, l.job.Keys)
	err = target.Scan(ctx, func(key, value []byte) {
		index, ok := l.job.indexOf(key)
		if !ok || len(value) != l.job.ValueSize || l.values.Check(value, index) != nil {
			r.Wrong++
			return
		}
		newest[index] = max(newest[index], l.values.Version(value))
	})
	for index, version := range newest {
		want := l.acked[index].Load()
		switch {
		case version >= want:
			r.OK++
			continue
		case version == 0:
			r.Missing++
		default:
			r.Stale++
		}
		if r.Example == "" {
			r.Example = fmt.Sprintf("key %d has version %d, want %d", index, version, want)
		}
	}
	return r, err
}
