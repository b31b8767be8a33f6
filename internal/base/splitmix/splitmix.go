// Package splitmix provides stateless pseudorandom sequences for data generators and benchmarks.
//
// Element i of a sequence depends only on the sequence's salt and on i. Goroutines can therefore
// divide a sequence in any way and still generate the same data.
//
//	salt := splitmix.Salt(seed, "reads")
//	key := splitmix.Below(splitmix.At(salt, i), keys)
//
// Everything in the package is safe for concurrent use. Changing any output changes the generated
// data sets and workloads, so that new results would not be comparable with published ones.
package splitmix

import "math/bits"

// Gamma is the increment of SplitMix64, which is 2^64 divided by the golden ratio.
const Gamma = 0x9e3779b97f4a7c15

// Mix is the finalizer of SplitMix64 (Steele, Lea and Flood, "Fast splittable pseudorandom number
// generators", 2014). It is a bijection in which every output bit depends on every input bit.
func Mix(x uint64) uint64 {
	x ^= x >> 30
	x *= 0xbf58476d1ce4e5b9
	x ^= x >> 27
	x *= 0x94d049bb133111eb
	return x ^ x>>31
}

// At returns element i of the sequence that salt identifies.
func At(salt uint64, i int64) uint64 {
	return Mix(salt + (uint64(i)+1)*Gamma)
}

// Below maps a uniformly random x to [0, n) without a division (Lemire, 2019). The bias is less
// than n/2^64.
func Below(x uint64, n int64) int64 {
	hi, _ := bits.Mul64(x, uint64(n))
	return int64(hi)
}

// Salt derives the salt of an independent sequence from a seed and a name.
func Salt(seed uint64, name string) uint64 {
	h := Mix(seed + Gamma)
	for _, c := range []byte(name) {
		h = Mix(h ^ uint64(c)*Gamma)
	}
	return h
}

// Permutation is a pseudorandom permutation of 0..n-1 that takes constant space. It is a Feistel
// network over the smallest even number of bits that can hold n-1, with cycle walking to stay
// below n.
type Permutation struct {
	n    uint64
	half uint // width of each Feistel half, in bits
	keys [4]uint64
}

// NewPermutation returns the permutation of 0..n-1 that salt identifies. n must be positive.
func NewPermutation(n int64, salt uint64) Permutation {
	p := Permutation{n: uint64(n), half: max(1, uint(bits.Len64(uint64(n-1))+1)/2)}
	for i := range p.keys {
		p.keys[i] = At(salt, int64(i))
	}
	return p
}

// At returns element i mod n of the permutation.
func (p Permutation) At(i int64) int64 {
	x := uint64(i) % p.n
	mask := uint64(1)<<p.half - 1
	for {
		l, r := x>>p.half, x&mask
		for _, k := range p.keys {
			l, r = r, l^Mix(r+k)&mask
		}
		if x = l<<p.half | r; x < p.n {
			return int64(x)
		}
	}
}
