package testenv

import (
	"fmt"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// recordedTest stands in for a test that is expected to fail.
type recordedTest struct {
	testing.TB
	failed bool
	log    string
}

func (r *recordedTest) Failed() bool { return r.failed }

func (r *recordedTest) Logf(format string, args ...any) { r.log += fmt.Sprintf(format, args...) }

func TestSeeds(t *testing.T) {
	for name, c := range map[string]struct {
		atSeed1 func(*recordedTest)
		seeds   []int
		log     string
	}{
		"pass":  {func(*recordedTest) {}, []int{0, 1, 2}, ""},
		"error": {func(r *recordedTest) { r.failed = true }, []int{0, 1, 2}, "failed with seed 1"},
		"fatal": {func(*recordedTest) { runtime.Goexit() }, []int{0, 1}, "failed with seed 1"},
		"panic": {func(*recordedTest) { panic("bug") }, []int{0, 1}, "failed with seed 1"},
	} {
		var r recordedTest
		var seeds []int
		var wg sync.WaitGroup
		wg.Go(func() {
			defer func() { _ = recover() }()
			for seed := range Seeds(&r, 3) {
				seeds = append(seeds, seed)
				if seed == 1 {
					c.atSeed1(&r)
				}
			}
		})
		wg.Wait()
		require.Equal(t, c.seeds, seeds, name)
		require.Equal(t, c.log, r.log, name)
	}
}
