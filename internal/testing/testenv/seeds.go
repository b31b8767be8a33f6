package testenv

import (
	"iter"
	"testing"
)

// Seeds yields the seeds from 0 to n-1. If the body of the loop fails the test or panics, Seeds
// logs the seed, so the assertions in the body and in its helpers need not name it.
func Seeds[N int | int64 | uint64](t testing.TB, n N) iter.Seq[N] {
	return func(yield func(N) bool) {
		run := func(seed N) bool {
			failedBefore, returned := t.Failed(), false
			defer func() {
				if !returned || t.Failed() != failedBefore {
					t.Logf("failed with seed %d", seed)
				}
			}()
			more := yield(seed)
			returned = true
			return more
		}
		for seed := N(0); seed < n; seed++ {
			if !run(seed) {
				return
			}
		}
	}
}
