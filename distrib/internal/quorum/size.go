package quorum

import (
	"fmt"
	"math"
)

// All as W or R asks for all N.
const All = math.MaxInt

// SizeError is a W or R that no operation can have.
type SizeError struct {
	Param   string // "W" or "R"
	Want, N int
}

// Error names the limit.
func (e *SizeError) Error() string {
	return fmt.Sprintf("%s is %d, want 1 to %d", e.Param, e.Want, e.N)
}

// quorumSize is how many of n nodes must answer; 0 asks for a majority.
func quorumSize(want, n int, param string) (int, error) {
	switch {
	case want == 0:
		return n/2 + 1, nil
	case want == All:
		return n, nil
	case want < 1 || want > n:
		return 0, &SizeError{param, want, n}
	}
	return want, nil
}

// writeQuorums are how many of the owners at each end of a key, of which there are n, must store a write. Where one end has
// fewer owners than W, all of them must.
func writeQuorums(w int, n jointCount) (need jointCount, err error) {
	if _, err := quorumSize(w, max(n[0], n[1]), "W"); err != nil {
		return need, err
	}
	for i := range n {
		if n[i] > 0 {
			need[i], _ = quorumSize(min(w, n[i]), n[i], "W") // 0 or 1 to n[i]
		}
	}
	return need, nil
}
