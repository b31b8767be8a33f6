package perf

// minKeySize is the number of digits of the largest key or absent key among n keys.
func minKeySize(n int64) int {
	digits := 1
	for v := 2*n - 1; v >= 10; v /= 10 {
		digits++
	}
	return digits
}

// AppendKey appends the key with that index, or with absent the key right behind it that no
// fill writes, as size bytes.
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
