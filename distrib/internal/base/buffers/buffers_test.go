package buffers

import (
	"math/rand/v2"
	"testing"
)

// A buffer has the requested length and at most twice that capacity, regardless of the buffers that
// were returned earlier.
func TestLengths(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	for range 2000 {
		want := 1<<rng.IntN(largestLog+2) + rng.IntN(3) - 1
		b := Pool.Get(want)
		if len(*b) != want || cap(*b) > 2*want {
			t.Fatalf("got a buffer with length %d and capacity %d, want length %d", len(*b), cap(*b), want)
		}
		*b = (*b)[:want/2]
		Pool.Put(b)
	}
}
