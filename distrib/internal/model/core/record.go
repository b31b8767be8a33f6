package core

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/base/decode"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// Record is a replica's set of siblings for one key. It is empty if the key was never written.
type Record = vclock.Set[distrib.Value]

// Millisecond is the difference between two timestamps that are one millisecond apart.
const Millisecond = distrib.Timestamp(1) << 16

// MaxInlineBytes is the size of the largest value that is stored inside a record's head.
const MaxInlineBytes = 4 << 10

const recordVersion = 2

// These bits of a head's version byte stand for Head.HasRegister, and for a Head.Register that
// follows the byte with its length.
const markRegister, markInline = 0x80, 0x40

// markCovered means that Head.Covered follows, as four uvarints.
const markCovered = 0x20

const (
	flagDeleted = 1 << iota
	flagExpires
	flagOp
	flagExternal // the value is in a separate Store entry
	flagDropped
	flagCollection // a type follows
	flagsKnown     = flagDeleted | flagExpires | flagOp | flagExternal | flagDropped | flagCollection
)

// AppendHead appends the encoding of h to dst, ignoring h.External and h.Covered. For a value
// larger than MaxInlineBytes it encodes only the length. lengths holds the value length of every
// sibling, because h need not contain the bytes of such values.
func AppendHead(dst []byte, h *Head, lengths []int) []byte {
	return appendHead(dst, h, lengths, MaxInlineBytes)
}

// AppendVersions is like AppendHead, but encodes h.Covered, and only the length of every value.
func AppendVersions(dst []byte, h *Head, lengths []int) []byte { return appendHead(dst, h, lengths, 0) }

func appendHead(dst []byte, h *Head, lengths []int, maxInline int) []byte {
	dst = appendDot(dst, h.LastDot)
	version := len(dst)
	dst = append(dst, recordVersion)
	if h.HasRegister {
		dst[version] |= markRegister
	}
	if h.Register != nil {
		dst[version] |= markInline
		dst = append(binary.AppendUvarint(dst, uint64(len(h.Register))), h.Register...)
	}
	if h.Covered != [4]uint64{} && maxInline == 0 {
		dst[version] |= markCovered
		for _, n := range h.Covered {
			dst = binary.AppendUvarint(dst, n)
		}
	}
	dst = binary.AppendUvarint(dst, uint64(len(h.Record)))
	for i := range h.Record {
		dst = appendSibling(dst, &h.Record[i], lengths[i], lengths[i] > maxInline)
	}
	return dst
}

// AppendRecord appends the wire encoding of r, with all values inline, to dst.
func AppendRecord(dst []byte, r Record) []byte {
	dst = binary.AppendUvarint(append(dst, recordVersion), uint64(len(r)))
	for i := range r {
		dst = appendSibling(dst, &r[i], len(r[i].Value.Data), false)
	}
	return dst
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
	if v.Dropped {
		flags |= flagDropped
	}
	if external {
		flags |= flagExternal
	}
	if v.Type == distrib.TypeString {
		dst = append(dst, flags)
	} else {
		dst = append(dst, flags|flagCollection, byte(v.Type))
	}
	dst = binary.BigEndian.AppendUint64(dst, uint64(v.Time))
	if flags&flagExpires != 0 {
		dst = binary.BigEndian.AppendUint64(dst, uint64(v.Expires))
	}
	if flags&flagOp != 0 {
		dst = append(dst, s.Op[:]...)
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
	d := recordDecoder{Rest: b, maxInline: MaxInlineBytes}
	r, external := d.record(d.Byte())
	if d.Err == nil && len(external) > 0 {
		return nil, errors.New("record: a value is marked as stored separately, which is not allowed in the wire encoding")
	}
	return r, d.err()
}

// Head is the main Store entry of a record. It holds everything except the large values.
type Head struct {
	LastDot vclock.Dot // the last dot that this node reserved for the key; Counter is 0 if none
	// HasRegister means that the node knows that the key has a register. It is always set once the
	// node has accepted a value for the register, even if Record is still empty.
	HasRegister bool
	// Register, if not nil, is the encoded state of a register whose accepted record is Record. It
	// omits that record.
	Register []byte
	// Covered, if not zero, is the AcceptorStatus.Ballot of a register that is stored separately,
	// and whose versions Record contains or has overwritten. Only SpaceVersion stores it.
	Covered  [4]uint64
	Record   Record
	External []ExternalValue // the values of Record that are stored separately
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

// Lengths returns the length of each sibling's value.
func (h *Head) Lengths() []int {
	lengths := make([]int, len(h.Record))
	for i := range h.Record {
		lengths[i] = len(h.Record[i].Value.Data)
	}
	for _, m := range h.External {
		lengths[m.Sibling] = m.Bytes
	}
	return lengths
}

// ExternalValue refers to a value that is stored in a separate entry. Sibling is the index of its
// sibling in the record, and Bytes is its length.
type ExternalValue struct {
	Sibling int
	Bytes   int
}

// DecodeHead decodes the output of AppendHead, which must fill all of b. The inline values alias b.
func DecodeHead(b []byte) (Head, error) { return decodeHead(b, MaxInlineBytes) }

// DecodeVersions decodes the output of AppendVersions. Head.External lists all non-empty values.
func DecodeVersions(b []byte) (Head, error) { return decodeHead(b, 0) }

func decodeHead(b []byte, maxInline uint64) (h Head, err error) {
	d := recordDecoder{Rest: b, maxInline: maxInline}
	h.LastDot = d.dot()
	version := d.Byte()
	h.HasRegister = version&markRegister != 0
	if version&markInline != 0 {
		h.Register = d.Take(d.Count(1))
	}
	if version&markCovered != 0 && maxInline == 0 {
		h.Covered = [4]uint64{d.Uvarint(), d.Uvarint(), d.Uvarint(), d.Uvarint()}
		version &^= markCovered
	}
	h.Record, h.External = d.record(version &^ (markRegister | markInline))
	if d.Err != nil {
		return Head{}, d.err()
	}
	return h, nil
}

// recordDecoder decodes records and heads.
type recordDecoder struct {
	decode.Reader
	maxInline   uint64 // an external value must be larger
	externalLen int    // length of the last sibling's value if it is external, otherwise -1
}

// err returns the first decoding error, or nil.
func (d *recordDecoder) err() error {
	if d.Err == nil {
		return nil
	}
	return fmt.Errorf("record: %w", d.Err)
}

func (d *recordDecoder) dot() vclock.Dot {
	return vclock.Dot{Node: d.Uvarint(), ActorEpoch: d.Uvarint(), Counter: d.Uvarint()}
}

// record decodes the rest of the input as a record with the given format version.
func (d *recordDecoder) record(version byte) (r Record, external []ExternalValue) {
	if d.Err == nil && version != recordVersion {
		d.Fail(fmt.Sprintf("format version %d, but this release supports only %d", version, recordVersion))
	}
	const minSiblingBytes = 3 + 1 + 1 + 8 + 1 // the smallest encoded sibling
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
	past, rest, err := vclock.Decode(d.Rest)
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
	v.Deleted, v.Dropped = flags&flagDeleted != 0, flags&flagDropped != 0
	if flags&flagCollection != 0 {
		v.Type = distrib.Type(d.Byte())
		if v.Type == distrib.TypeString || !v.Type.Known() || v.Deleted {
			d.Fail("a collection has an invalid type or is a tombstone")
		}
	}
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
	n := d.Uvarint()
	switch {
	case n > 0 && v.Deleted:
		d.Fail("a tombstone has a value")
	case v.Dropped && (n > 0 || v.Deleted || v.Expires == 0):
		d.Fail("a dropped value has bytes, is a tombstone or has no expiry time")
	case flags&flagExternal != 0 && (n <= d.maxInline || n > MaxStoreValueBytes): // a slot can exceed distrib.MaxValueBytes
		d.Fail("a separately stored value has an invalid length")
	case flags&flagExternal != 0:
		d.externalLen = int(n)
	case n > uint64(len(d.Rest)):
		d.Fail("unexpected end of data")
	case !v.Deleted && !v.Dropped:
		v.Data = d.Take(int(n))
	}
	return s
}

// AsOf returns the siblings of r that a client sees at now, in milliseconds since the Unix epoch.
// It replaces expired values with tombstones. live is the number of siblings that are not
// tombstones. If it is 0, the key is absent but still has a causal context.
//
// A register's expiry tombstone may race with the eventual write that replaces the expired value.
// AsOf therefore omits such a tombstone if the key has a live value. It does not modify r.
func AsOf(r Record, now int64) (current Record, live int) {
	for i := range r {
		if v := &r[i].Value; !v.Deleted && !v.Expired(now) {
			live++
		}
	}
	if live == len(r) {
		return r, live
	}
	for _, s := range r {
		if live > 0 && IsExpiryTombstone(&s.Value) {
			continue
		}
		if s.Value.Deleted || s.Value.Expired(now) {
			s.Value = distrib.Value{Deleted: true, Time: s.Value.Time}
		}
		current = append(current, s)
	}
	return current, live
}

// IsExpiryTombstone reports whether a register has written v in place of an expired value. Such a
// tombstone keeps the timestamp and the expiry time of that value.
func IsExpiryTombstone(v *distrib.Value) bool { return v.Deleted && v.Expires != 0 }

// RecordHash returns a hash of a key and the dots of its record.
func RecordHash(key []byte, r Record) uint64 {
	var scratch [128]byte
	b := append(binary.AppendUvarint(scratch[:0], uint64(len(key))), key...)
	for i := range r {
		b = appendDot(b, r[i].Dot)
	}
	return xxh3.Hash(b)
}
