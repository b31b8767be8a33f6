package workload

// minKeySize returns the smallest key size that can represent n keys and the absent keys between
// them.
func minKeySize(n int64) int {
	digits := 1
	for v := 2*n - 1; v >= 10; v /= 10 {
		digits++
	}
	return digits
}

// AppendKey appends key number index to dst. The key is the decimal number 2*index, zero-padded to
// size bytes. If absent is true, AppendKey appends 2*index+1 instead, a key that no workload
// writes.
func AppendKey(dst []byte, size int, index int64, absent bool) []byte {
	v := 2 * uint64(index)
	if absent {
		v++
	}
	at := len(dst)
	for range size {
		dst = append(dst, '0')
	}
	for i := at + size - 1; i >= at && v > 0; i-- {
		dst[i] = byte('0' + v%10)
		v /= 10
	}
	return dst
}
