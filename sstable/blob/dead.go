package blob

import (
	"encoding/binary"
	"errors"
	"iter"

	"github.com/RoaringBitmap/roaring/v2"
)

// unitBytes is the granularity of DeadSet and LiveSet. A record has at least 32 bytes (its header),
// so a live record touches at least two units. A single unmarked unit between two dead units
// must therefore be the boundary between two dead records.
const unitBytes = 16

// maxUnits limits the tracked part of a file to 64 GiB. Records beyond that count as live.
const maxUnits = 1 << 32

// DeadSet is a set of dead records in one blob file. A record is dead if no table refers to it any
// more. Dead records never become live again, so any union of DeadSets for a file is correct,
// although it may be incomplete. The zero value is empty. A DeadSet is not safe for concurrent use.
type DeadSet struct {
	units roaring.Bitmap // units that lie entirely inside a dead record
}

// Add marks the record that x refers to as dead. keyLen is the length of the record's key.
func (d *DeadSet) Add(keyLen int, x Index) {
	if start, end, ok := recordBounds(keyLen, x); ok {
		d.units.AddRange((start+unitBytes-1)/unitBytes, min(end/unitBytes, maxUnits))
	}
}

// recordBounds returns the byte range of the record that x refers to. ok is false if no file can
// contain that range.
func recordBounds(keyLen int, x Index) (start, end uint64, ok bool) {
	before := uint64(RecordHeaderLen + keyLen)
	if x.Offset < HeaderLen+before || x.Offset+x.Size < x.Offset {
		return 0, 0, false
	}
	return x.Offset - before, x.Offset + x.Size, true
}

// Union adds the records in o, which may be nil.
func (d *DeadSet) Union(o *DeadSet) {
	if o != nil {
		d.units.Or(&o.units)
	}
}

// Clone returns an independent copy of d.
func (d *DeadSet) Clone() *DeadSet { return &DeadSet{units: *d.units.Clone()} }

// Empty reports whether d is nil or contains no records.
func (d *DeadSet) Empty() bool { return d == nil || d.units.IsEmpty() }

// runs yields the maximal dead ranges in ascending order, in units. A range includes the single
// units at the boundaries between adjacent dead records.
func (d *DeadSet) runs() iter.Seq2[uint64, uint64] {
	return func(yield func(from, end uint64) bool) {
		var from, end uint64
		for next, nextEnd := range d.units.Ranges() {
			switch {
			case end == 0:
				from = uint64(next)
			case uint64(next) > end+1:
				if !yield(from, end) {
					return
				}
				from = uint64(next)
			}
			end = nextEnd
		}
		if end > 0 {
			yield(from, end)
		}
	}
}

// Holes yields the offset and length of each range of whole pages that holds only dead records, in
// ascending order. page is the page size in bytes. If since is not nil, Holes yields only the
// ranges that the records in since may have created or extended.
func (d *DeadSet) Holes(page int64, since *DeadSet) iter.Seq2[int64, int64] {
	return func(yield func(off, n int64) bool) {
		for from, end := range d.runs() {
			off := (int64(from)*unitBytes + page - 1) / page * page
			n := int64(end)*unitBytes/page*page - off
			if n <= 0 || (since != nil && !since.units.IntersectsWithInterval(from, end)) {
				continue
			}
			if !yield(off, n) {
				return
			}
		}
	}
}

// HoleBytes returns the total length of all holes.
func (d *DeadSet) HoleBytes(page int64) (sum int64) {
	for _, n := range d.Holes(page, nil) {
		sum += n
	}
	return sum
}

// skipper returns a function that skips dead records during a sequential scan. The caller passes it
// increasing record offsets. If the record at offset at is dead, next returns true and the end of
// its dead range, rounded down to a unit. The caller must call stop after the scan.
func (d *DeadSet) skipper() (next func(at int64) (end int64, ok bool), stop func()) {
	run, stop := iter.Pull2(d.runs())
	from, end, more := run()
	return func(at int64) (int64, bool) {
		unit := uint64(at+unitBytes-1) / unitBytes
		for more && end <= unit {
			from, end, more = run()
		}
		return int64(end) * unitBytes, more && from <= unit
	}, stop
}

// Encode appends the encoding of d to dst. It consists of varints: the number of dead ranges and
// then, for each range, its distance from the end of the previous range and its length. Both are in
// units of 16 bytes.
func (d *DeadSet) Encode(dst []byte) []byte {
	n := 0
	for range d.runs() {
		n++
	}
	dst = binary.AppendUvarint(dst, uint64(n))
	last := uint64(0)
	for from, end := range d.runs() {
		dst = binary.AppendUvarint(dst, from-last)
		dst = binary.AppendUvarint(dst, end-from)
		last = end
	}
	return dst
}

// DecodeDeadSet decodes a DeadSet from the start of b and returns the remaining bytes.
func DecodeDeadSet(b []byte) (*DeadSet, []byte, error) {
	d := &DeadSet{}
	n, rest, ok := uvarint(b)
	last := uint64(0)
	for ; ok && n > 0; n-- {
		var gap, length uint64
		if gap, rest, ok = uvarint(rest); !ok {
			break
		}
		if length, rest, ok = uvarint(rest); !ok {
			break
		}
		if length == 0 || gap > maxUnits-last || length > maxUnits-last-gap {
			return nil, nil, errors.New("dead record set: a range is empty or ends beyond 64 GiB")
		}
		d.units.AddRange(last+gap, last+gap+length)
		last += gap + length
	}
	if !ok {
		return nil, nil, errors.New("dead record set is truncated")
	}
	return d, rest, nil
}

func uvarint(b []byte) (v uint64, rest []byte, ok bool) {
	v, n := binary.Uvarint(b)
	if n <= 0 {
		return 0, nil, false
	}
	return v, b[n:], true
}

// LiveSet is a set of records in one blob file that tables refer to. The zero value is empty.
type LiveSet struct {
	Count, Bytes uint64         // totals of the added records, as in Info
	units        roaring.Bitmap // units that overlap a live record
}

// Add marks the record that x refers to as live. keyLen is the length of the record's key.
func (l *LiveSet) Add(keyLen int, x Index) {
	l.Count++
	l.Bytes += uint64(RecordHeaderLen+keyLen) + x.Size
	if start, end, ok := recordBounds(keyLen, x); ok && start/unitBytes < maxUnits {
		l.units.AddRange(start/unitBytes, min((end+unitBytes-1)/unitBytes, maxUnits))
	}
}

// Complement returns all records that are not in l. The caller must first add every reference to
// the file. end is the end of the file's records (see Reader.End).
func (l *LiveSet) Complement(end int64) *DeadSet {
	d := &DeadSet{}
	if from, to := uint64((HeaderLen+unitBytes-1)/unitBytes), min(uint64(end)/unitBytes, maxUnits); from < to {
		d.units.AddRange(from, to)
		d.units.AndNot(&l.units)
	}
	return d
}
