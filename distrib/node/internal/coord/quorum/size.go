package quorum

import (
	"fmt"
	"math"
)

// All is a value for R or W that requires all N replicas.
const All = math.MaxInt

// SizeError reports an R or W outside the range 1 to N.
type SizeError struct {
	Param   string // "W" or "R"
	Want, N int
}

// Error reports the requested size and the valid range.
func (e *SizeError) Error() string {
	return fmt.Sprintf("%s is %d, want 1 to %d", e.Param, e.Want, e.N)
}

// quorumSize returns the number of replies required from n replicas. A want of 0 means a majority.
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

// writeQuorums returns the acknowledgements required in each configuration, given the number of
// owners n. A configuration with fewer than w owners requires all of them.
func writeQuorums(w int, n jointCount) (need jointCount, err error) {
	if _, err := quorumSize(w, max(n[0], n[1]), "W"); err != nil {
		return need, err
	}
	for i := range n {
		if n[i] > 0 {
			need[i], _ = quorumSize(min(w, n[i]), n[i], "W") // cannot fail: the size is 0 or 1 to n[i]
		}
	}
	return need, nil
}
