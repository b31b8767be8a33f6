package core

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/decode"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// Record is a replica's set of siblings for one key. It is empty if the key was never written.
type Record = vclock.Set[distrib.Value]

// MaxInlineBytes is the size of the largest value that is stored inside a record's head.
const MaxInlineBytes = 4 << 10

const recordVersion = 1

// markLinearizable is set in the version byte of a head if the key is linearizable.
const markLinearizable = 0x80

const (
	flagDeleted = 1 << iota
	flagExpires
	flagOp
	flagExternal // the value is in a separate Store entry
	flagRetried  // the operation may also be stored under another dot
	flagSince    // the operation ID is followed by Since, relative to the value's time
	flagsKnown   = flagDeleted | flagExpires | flagOp | flagExternal | flagRetried | flagSince
)

// AppendHead appends the encoding of h to dst, ignoring h.External. For a value larger than
// MaxInlineBytes it encodes only the length. lengths holds the value length of every sibling,
// because h need not contain the bytes of such values.
func AppendHead(dst []byte, h *Head, lengths []int) []byte {
	dst = appendDot(dst, h.LastDot)
	version := len(dst)
	dst = appendCount(dst, h.Record)
	if h.Linearizable {
		dst[version] |= markLinearizable
	}
	for i := range h.Record {
		dst = appendSibling(dst, &h.Record[i], lengths[i], lengths[i] > MaxInlineBytes)
	}
	return dst
}

// AppendRecord appends the wire encoding of r, with all values inline, to dst.
func AppendRecord(dst []byte, r Record) []byte {
	dst = appendCount(dst, r)
	for i := range r {
		dst = appendSibling(dst, &r[i], len(r[i].Value.Data), false)
	}
	return dst
}

func appendCount(dst []byte, r Record) []byte {
	return binary.AppendUvarint(append(dst, recordVersion), uint64(len(r)))
}

func appendSibling(dst []byte, s *distrib.Sibling, length int, external bool) []byte {
	dst = appendDot(dst, s.Dot)
	dst = s.Past.Append(dst)
	v, flags := &s.Value, byte(0)
	if v.Deleted {
		flags |= flagDeleted
	}
	if v.Expires != 0 {
		flags |= flagExpires
	}
	if s.Op != (distrib.OpID{}) {
		flags |= flagOp
	}
	if external {
		flags |= flagExternal
	}
	if s.Retried {
		flags |= flagRetried
	}
	if s.Since != 0 {
		flags |= flagSince
	}
	dst = append(dst, flags)
	dst = binary.BigEndian.AppendUint64(dst, uint64(v.Time))
	if flags&flagExpires != 0 {
		dst = binary.BigEndian.AppendUint64(dst, uint64(v.Expires))
	}
	if flags&flagOp != 0 {
		dst = append(dst, s.Op[:]...)
	}
	if flags&flagSince != 0 {
		dst = vclock.AppendSince(dst, s.Since, uint64(v.Time))
	}
	dst = binary.AppendUvarint(dst, uint64(length))
	if external {
		return dst
	}
	return append(dst, v.Data...)
}

func appendDot(dst []byte, d vclock.Dot) []byte {
	dst = binary.AppendUvarint(dst, d.Node)
	dst = binary.AppendUvarint(dst, d.ActorEpoch)
	return binary.AppendUvarint(dst, d.Counter)
}

// DecodeRecord decodes the output of AppendRecord, which must fill all of b. The values alias b.
func DecodeRecord(b []byte) (Record, error) {
	d := recordDecoder{Reader: decode.Reader{Rest: b}}
	r, external := d.record(d.Byte())
	if d.Err == nil && len(external) > 0 {
		return nil, errors.New("record: a value is marked as stored separately, which is not allowed in the wire encoding")
	}
	return r, d.err()
}

// Head is the main Store entry of a record. It holds everything except the large values.
type Head struct {
	LastDot vclock.Dot // the last dot that this node assigned for the key; Counter is 0 if none
	// Linearizable means that the node knows that the key has a register. Eventually consistent
	// writes must then go through the register. It is always set once the node has accepted a value
	// for the register, even if Record is still empty.
	Linearizable bool
	Record       Record
	External     []ExternalValue // the values of Record that are stored separately
}

// Bytes returns the logical size of the record: the sum of the key and the value over all siblings.
// key is the length of the key.
func (h *Head) Bytes(key int) (n int64) {
	for i := range h.Record {
		n += int64(key + len(h.Record[i].Value.Data))
	}
	for _, m := range h.External {
		n += int64(m.Bytes)
	}
	return n
}

// ExternalValue refers to a value that is stored in a separate entry. Sibling is the index of its
// sibling in the record, and Bytes is its length.
type ExternalValue struct {
	Sibling int
	Bytes   int
}

// DecodeHead decodes the output of AppendHead, which must fill all of b. The inline values alias b.
func DecodeHead(b []byte) (h Head, err error) {
	d := recordDecoder{Reader: decode.Reader{Rest: b}}
	h.LastDot = d.dot()
	version := d.Byte()
	h.Linearizable = version&markLinearizable != 0
	h.Record, h.External = d.record(version &^ markLinearizable)
	if d.Err != nil {
		return Head{}, d.err()
	}
	return h, nil
}

// recordDecoder decodes records and heads.
type recordDecoder struct {
	decode.Reader
	externalLen int // length of the last sibling's value if it is external, otherwise -1
}

// err returns the first decoding error, or nil.
func (d *recordDecoder) err() error {
	if d.Err == nil {
		return nil
	}
	return fmt.Errorf("record: %w", d.Err)
}

func (d *recordDecoder) dot() vclock.Dot {
	return vclock.Dot{Actor: vclock.Actor{Node: d.Uvarint(), ActorEpoch: d.Uvarint()}, Counter: d.Uvarint()}
}

// record decodes the rest of the input as a record with the given format version.
func (d *recordDecoder) record(version byte) (r Record, external []ExternalValue) {
	if d.Err == nil && version != recordVersion {
		d.Fail(fmt.Sprintf("format version %d, but this release supports only %d; the record was written by a newer release", version, recordVersion))
	}
	const minSiblingBytes = 3 + 1 + 1 + 1 + 8 + 1 // the smallest encoded sibling
	for n := d.Uvarint(); n > 0 && d.Err == nil; n-- {
		if n > uint64(len(d.Rest)/minSiblingBytes) {
			d.Fail("unexpected end of data")
			break
		}
		if r == nil {
			r = make(Record, 0, min(n, distrib.MaxSiblings))
		}
		s := d.sibling()
		if k := len(r); k > 0 && d.Err == nil && r[k-1].Dot.Compare(s.Dot) >= 0 {
			d.Fail("siblings out of order")
		}
		if d.externalLen >= 0 {
			external = append(external, ExternalValue{len(r), d.externalLen})
		}
		r = append(r, s)
	}
	if d.Err == nil && len(d.Rest) > 0 {
		d.Fail("trailing bytes after the last sibling")
	}
	if d.Err != nil {
		return nil, nil
	}
	return r, external
}

func (d *recordDecoder) sibling() (s distrib.Sibling) {
	s.Dot = d.dot()
	d.externalLen = -1
	if d.Err != nil {
		return s
	}
	past, rest, err := vclock.DecodeContext(d.Rest)
	if err != nil {
		d.Fail(err.Error())
		return s
	}
	s.Past, d.Rest = past, rest
	if s.Dot.Counter == 0 || past.Contains(s.Dot) {
		d.Fail("a sibling's dot is zero or is contained in its own causal past")
	}
	v, flags := &s.Value, d.Byte()
	if flags&^flagsKnown != 0 {
		d.Fail("unknown sibling flags")
	}
	v.Deleted = flags&flagDeleted != 0
	v.Time = distrib.Timestamp(d.Uint64())
	if flags&flagExpires != 0 {
		if v.Expires = int64(d.Uint64()); v.Expires == 0 {
			d.Fail("a sibling has the expiry flag but an expiry time of 0")
		}
	}
	if flags&flagOp != 0 {
		if s.Op = distrib.OpID(d.Take(len(s.Op))); s.Op == (distrib.OpID{}) {
			d.Fail("a sibling's operation ID is zero")
		}
	}
	if flags&flagSince != 0 && d.Err == nil {
		if s.Since, d.Rest, err = vclock.DecodeSince(d.Rest, uint64(v.Time)); err != nil || s.Since == 0 {
			d.Fail("a sibling's start time is zero or malformed")
		}
	}
	if s.Retried = flags&flagRetried != 0; s.Retried && flags&flagOp == 0 {
		d.Fail("a sibling is marked as retried but has no operation ID")
	}
	n := d.Uvarint()
	switch {
	case n > 0 && v.Deleted:
		d.Fail("a tombstone has a value")
	case flags&flagExternal != 0 && (n <= MaxInlineBytes || n > distrib.MaxValueBytes):
		d.Fail("a separately stored value has an invalid length")
	case flags&flagExternal != 0:
		d.externalLen = int(n)
	case n > uint64(len(d.Rest)):
		d.Fail("unexpected end of data")
	case !v.Deleted:
		v.Data = d.Take(int(n))
	}
	return s
}

// AsOf returns the siblings of r that a client sees at now, in milliseconds since the Unix epoch.
// They are the result of vclock.Visible, with expired values replaced by tombstones. live is the
// number of siblings that are not tombstones. If it is 0, the key is absent but still has a causal
// context. AsOf does not modify r, and returns r itself if nothing is hidden or has expired.
func AsOf(r Record, now int64) (current Record, live int) {
	r = vclock.Visible(r)
	current = r
	for i := range r {
		switch v := &r[i].Value; {
		case v.Expired(now):
			if &current[0] == &r[0] {
				current = slices.Clone(r)
			}
			current[i].Value = distrib.Value{Deleted: true, Time: v.Time}
		case !v.Deleted:
			live++
		}
	}
	return current, live
}
