package vclock

import "testing"

// BenchmarkClockCodec encodes and decodes a typical clock, with three actors.
func BenchmarkClockCodec(b *testing.B) {
	var s Clock
	for i := range 3 {
		s = s.With(Dot{Actor{Node: uint64(i + 1), ActorEpoch: 7<<32 + 9000}, 1})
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
			if _, _, err := Decode(encoded); err != nil {
				b.Fatal(err)
			}
		}
	})
}
