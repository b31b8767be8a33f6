package buffers

import (
	"math/rand/v2"
	"testing"
)

// Whatever was given back before, a buffer has the length that is asked for, and not much more room.
func TestLengths(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	for range 2000 {
		want := 1<<rng.IntN(largestLog+2) + rng.IntN(3) - 1
		b := Pool.Get(want)
		if len(*b) != want || cap(*b) > 2*want {
			t.Fatalf("a buffer of %d bytes with room for %d, want %d", len(*b), cap(*b), want)
		}
		*b = (*b)[:want/2]
		Pool.Put(b)
	}
}
