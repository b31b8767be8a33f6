package ring

import (
	"iter"
	"math"
)

// Span is an inclusive range of tokens, given by their high 64 bits.
type Span struct{ First, Last uint64 }

// Share returns the fraction of the ring that s covers.
func (s Span) Share() float64 { return (float64(s.Last-s.First) + 1) / math.MaxUint64 }

// ChunkTokens is the size of the largest span that is copied as a unit, 1/64 of the ring.
const ChunkTokens = uint64(1) << 58

// Chunks divides s at the multiples of ChunkTokens.
func (s Span) Chunks() iter.Seq[Span] {
	return func(yield func(Span) bool) {
		for rest := s; ; {
			chunk := Span{First: rest.First, Last: min(rest.Last, rest.First|(ChunkTokens-1))}
			if !yield(chunk) || chunk.Last == rest.Last {
				return
			}
			rest.First = chunk.Last + 1
		}
	}
}

// GroupByChunk splits list into runs whose tokens lie between the same multiples of ChunkTokens.
func GroupByChunk[T any](list []T, token func(T) uint64) (groups [][]T) {
	for i, item := range list {
		if i == 0 || token(item)/ChunkTokens != token(list[i-1])/ChunkTokens {
			groups = append(groups, nil)
		}
		groups[len(groups)-1] = append(groups[len(groups)-1], item)
	}
	return groups
}
