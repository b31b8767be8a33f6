package vclock

import "testing"

// BenchmarkContextCodec encodes and decodes a typical context, with three actors and a full list of
// recent operations.
func BenchmarkContextCodec(b *testing.B) {
	var s CausalContext
	for i := range 3 {
		s.Clock = s.With(Dot{Actor{Node: uint64(i + 1), ActorEpoch: 7<<32 + 9000}, 1})
	}
	for i := range MaxRecentOps {
		s.ops = append(s.ops, knownOp{Op: Op{byte(i + 1), 7: 3}})
	}
	encoded := s.Append(nil)
	b.Run("append", func(b *testing.B) {
		dst := make([]byte, 0, 2*len(encoded))
		for b.Loop() {
			s.Append(dst)
		}
	})
	b.Run("decode", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			if _, _, err := DecodeContext(encoded); err != nil {
				b.Fatal(err)
			}
		}
	})
}
