package compaction

import (
	"encoding/binary"
	"math"
	"math/rand/v2"
	"unsafe"

	"github.com/cambiumdb/cambium/internal/lsm/entity"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/sstable"
)

// sample is an entry of a table that stands for a part of its bytes. The chance that an entry is
// sampled is proportional to its size, so a few large values count as much as many small ones.
type sample struct {
	key    ikey.Key
	weight int64   // the bytes that it stands for
	size   int64   // length of its key and value
	expiry uint64  // in Unix milliseconds, or 0
	shrink float32 // the share of its bytes that the last level's encoding would save
	inBlob bool    // the bytes are in blob files, not in the table

	// The remaining fields describe the newer entries of the key.
	unflushed bool   // hiddenBy was found in a memtable
	replaced  bool   // hiddenBy is a value of at least half the size
	hiddenBy  uint64 // sequence number of an entry that hides the sample from all readers, or 0
	checked   uint64 // there is no such entry up to this sequence number
}

func (s *sample) heapBytes() int64 { return int64(unsafe.Sizeof(*s)) + int64(len(s.key.User)) }

const (
	// familySamples limits the samples of a column family, but each table may have tableSamples.
	familySamples = 32 << 10
	tableSamples  = 32
	// sampleKeyBytes limits the keys in the samples of one table.
	sampleKeyBytes = 8 << 10
)

// sampleCount returns the number of samples for t, in a family with total bytes of tables. It grows
// with the square root of the size, and is 64 for 32 MiB.
func sampleCount(t *manifest.Table, total int64) int {
	size := float64(t.Size)
	n := min(math.Sqrt(size/(8<<10)), max(tableSamples, familySamples*size/float64(total)), sampleKeyBytes/float64(t.Smallest.Len()))
	return max(4, int(n))
}

// sampleEntries reads one random entry from each of n equal parts of t.
func sampleEntries(env *Env, t *manifest.Table, r *sstable.Reader, n int) (samples []sample, err error) {
	random := rand.New(rand.NewPCG(t.Num, t.Size))
	positions := make([]float64, n)
	for i := range positions {
		positions[i] = (float64(i) + random.Float64()) / float64(n)
	}
	var target *sstable.WriterOptions
	if !t.Stats.Compacted {
		target = new(env.WriterOptions(bottom))
	}
	// The index and the filter shrink with the number of entries, but not with their encoding.
	data := r.Properties().DataSize
	weight := min(t.Size, data+t.Stats.MetadataBytes)
	samples = make([]sample, 0, n)
	err = r.Sample(positions, target, func(key ikey.Key, value []byte, shrink float64) {
		s := sample{key: key.Clone(), weight: int64(weight) / int64(n), size: int64(key.Len() + len(value))}
		s.shrink = float32(shrink) * float32(data) / float32(weight)
		if key.Kind() == ikey.KindEntity && entity.IsInline(value) {
			if e, err := entity.Decode(value); err == nil && e.HasExpiry {
				s.expiry = uint64(max(1, e.ExpiryMillis))
			}
		}
		samples = append(samples, s)
	})
	return samples, err
}

// propertyBlobSamples is the table property that holds the result of a blobSampler. It is a
// sequence of uvarints: the weight of all samples, and then for each sample its sequence number,
// its size and the length of its user key, followed by that key.
const propertyBlobSamples = "cambium.blob.samples"

// maxBlobSamples limits the samples of a blobSampler. It must be even.
const maxBlobSamples = 256

// blobSampler samples the blob references of a table in one pass. A sample of the table's blocks
// would not do, because a reference is small whatever the size of its value. The sampler takes one
// random byte from each step of the referenced bytes.
type blobSampler struct {
	random   rand.PCG
	samples  []sample
	keyBytes int
	total    int64 // bytes so far
	step     int64
	next     int64 // position of the next sample
}

func (b *blobSampler) add(key ikey.Key, size int64) {
	if b.step == 0 {
		b.step = size
		b.random.Seed(key.Seq(), uint64(size))
	}
	b.total += size
	for b.next < b.total {
		b.samples = append(b.samples, sample{key: key.Clone(), size: size})
		b.keyBytes += key.Len()
		if n := len(b.samples); n == maxBlobSamples || (n%2 == 0 && n >= tableSamples && b.keyBytes > sampleKeyBytes) {
			b.doubleStep()
		}
		b.next = int64(len(b.samples))*b.step + int64(b.random.Uint64()%uint64(b.step))
	}
}

func (b *blobSampler) doubleStep() {
	n := len(b.samples) / 2
	for i := range n {
		b.samples[i] = b.samples[2*i+int(b.random.Uint64()%2)]
	}
	b.samples = b.samples[:n]
	b.keyBytes /= 2
	b.step *= 2
}

func (b *blobSampler) encode() string {
	out := binary.AppendUvarint(nil, uint64(b.total))
	for _, s := range b.samples {
		out = binary.AppendUvarint(out, s.key.Seq())
		out = binary.AppendUvarint(out, uint64(s.size))
		out = binary.AppendUvarint(out, uint64(len(s.key.User)))
		out = append(out, s.key.User...)
	}
	return string(out)
}

// decodeBlobSampler reverses encode. ok is false if the property is missing or invalid.
func decodeBlobSampler(property string) (b blobSampler, ok bool) {
	rest, ok := []byte(property), true
	next := func() uint64 {
		v, n := binary.Uvarint(rest)
		ok = ok && n > 0 && v <= ikey.MaxSeq
		rest = rest[max(0, n):]
		return v
	}
	b.total = int64(next())
	for len(rest) > 0 {
		seq, size, n := next(), next(), next()
		if !ok || n > uint64(len(rest)) {
			return blobSampler{}, false
		}
		b.samples = append(b.samples, sample{key: ikey.Make(rest[:n], seq, ikey.KindBlobIndex).Clone(), size: int64(size)})
		rest = rest[n:]
	}
	return b, ok
}

// result returns the samples. It drops some if each would stand for far less than weight bytes.
func (b *blobSampler) result(weight int64) []sample {
	for len(b.samples) > 1 && int64(len(b.samples))*weight > 2*b.total {
		b.doubleStep()
	}
	for i := range b.samples {
		b.samples[i].inBlob = true
		b.samples[i].weight = b.total / int64(len(b.samples))
	}
	return b.samples
}
