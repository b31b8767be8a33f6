package sstable

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/sstable/block"
)

// Properties holds the contents of a table's rocksdb.properties block. A property that the table
// omits is zero. Sizes are in bytes, and times are in Unix seconds.
type Properties struct {
	NumEntries        uint64 // point entries and range tombstones
	NumDeletions      uint64 // point tombstones and range tombstones
	NumMergeOperands  uint64
	NumRangeDeletions uint64
	RawKeySize        uint64 // total length of the encoded internal keys
	RawValueSize      uint64
	DataSize          uint64 // size of the data blocks, including trailers
	IndexSize         uint64
	indexPartitions   uint64
	topLevelIndexSize uint64
	FilterSize        uint64
	NumDataBlocks     uint64
	numFilterEntries  uint64
	formatVersion     uint64
	fixedKeyLength    uint64
	ColumnFamilyID    uint64
	CreationTime      uint64
	OldestKeyTime     uint64 // RocksDB sets it only in the output of a flush
	FileCreationTime  uint64
	OriginalFile      uint64 // file number under which the table was first written

	IndexType             uint32 // 0 binary search, 1 hash (read as 0), 2 partitioned, 3 with first keys
	IndexKeyIsUserKey     bool
	IndexValueIsDelta     bool
	wholeKeyFiltering     bool // if false, the filter holds only prefixes; true if omitted
	prefixFiltering       bool
	Compression           string
	compressionOptions    string
	Comparator            string
	FilterPolicy          string
	MergeOperator         string
	PrefixExtractor       string
	ColumnFamilyName      string
	propertyCollectors    string
	DBID, SessionID, host string

	// ExternalVersion is positive if the table was written for ingestion. GlobalSeq, if not zero,
	// is then the sequence number of all its entries.
	ExternalVersion uint32
	GlobalSeq       uint64

	// ExpiryCount is the number of entries with an expiry time. ExpiryMin and ExpiryMax are the
	// earliest and the latest of those times, in Unix milliseconds. Only Cambium writes these
	// properties (see Writer.RecordExpiry).
	ExpiryCount, ExpiryMin, ExpiryMax uint64
	// Hidden is the number of entries that are shadowed by a newer entry for the same user key in
	// this table, and were kept for snapshots. Only Cambium writes this property.
	Hidden uint64

	// User holds the raw values of all other properties.
	User map[string]string

	present [len(trackedProperties)]bool // those in the decoded block; none in a Writer
}

// These are the stored names of the properties that the code refers to individually.
const (
	propIndexType       = "rocksdb.block.based.table.index.type"
	propWholeKey        = "rocksdb.block.based.table.whole.key.filtering"
	propPrefix          = "rocksdb.block.based.table.prefix.filtering"
	propIndexUserKey    = "rocksdb.index.key.is.user.key"
	propIndexDelta      = "rocksdb.index.value.is.delta.encoded"
	propExternalVersion = "rocksdb.external_sst_file.version"
	propGlobalSeq       = "rocksdb.external_sst_file.global_seqno"
	propNumEntries      = "rocksdb.num.entries"
	propNumBlocks       = "rocksdb.num.data.blocks"
	propNumDeletions    = "rocksdb.deleted.keys"
	propNumRangeDels    = "rocksdb.num.range-deletions"

	propExpiryMin   = "cambium.expiry.min"
	propExpiryMax   = "cambium.expiry.max"
	propExpiryCount = "cambium.expiry.count"
	propHidden      = "cambium.hidden.count"
)

// trackedProperties lists the properties whose absence differs from a value of zero. A set of all
// names would double the memory of an open table.
var trackedProperties = [...]string{
	propNumEntries, propNumBlocks, propNumDeletions, propNumRangeDels, propHidden, propGlobalSeq, propRestartInterval, propEmbeddedBlobs,
}

// numberFields maps the names of the varint64 properties to their fields.
func (p *Properties) numberFields() map[string]*uint64 {
	return map[string]*uint64{
		propNumEntries:                 &p.NumEntries,
		propNumDeletions:               &p.NumDeletions,
		"rocksdb.merge.operands":       &p.NumMergeOperands,
		propNumRangeDels:               &p.NumRangeDeletions,
		"rocksdb.raw.key.size":         &p.RawKeySize,
		"rocksdb.raw.value.size":       &p.RawValueSize,
		"rocksdb.data.size":            &p.DataSize,
		"rocksdb.index.size":           &p.IndexSize,
		"rocksdb.index.partitions":     &p.indexPartitions,
		"rocksdb.top-level.index.size": &p.topLevelIndexSize,
		"rocksdb.filter.size":          &p.FilterSize,
		propNumBlocks:                  &p.NumDataBlocks,
		"rocksdb.num.filter_entries":   &p.numFilterEntries,
		"rocksdb.format.version":       &p.formatVersion,
		"rocksdb.fixed.key.length":     &p.fixedKeyLength,
		"rocksdb.column.family.id":     &p.ColumnFamilyID,
		"rocksdb.creation.time":        &p.CreationTime,
		"rocksdb.oldest.key.time":      &p.OldestKeyTime,
		"rocksdb.file.creation.time":   &p.FileCreationTime,
		"rocksdb.original.file.number": &p.OriginalFile,
	}
}

// stringFields maps the names of the string properties to their fields.
func (p *Properties) stringFields() map[string]*string {
	return map[string]*string{
		"rocksdb.compression":               &p.Compression,
		"rocksdb.compression_options":       &p.compressionOptions,
		"rocksdb.comparator":                &p.Comparator,
		"rocksdb.filter.policy":             &p.FilterPolicy,
		"rocksdb.merge.operator":            &p.MergeOperator,
		"rocksdb.prefix.extractor.name":     &p.PrefixExtractor,
		"rocksdb.column.family.name":        &p.ColumnFamilyName,
		"rocksdb.property.collectors":       &p.propertyCollectors,
		"rocksdb.creating.db.identity":      &p.DBID,
		"rocksdb.creating.session.identity": &p.SessionID,
		"rocksdb.creating.host.identity":    &p.host,
	}
}

// Partitioned reports whether the table has a partitioned index.
func (p *Properties) Partitioned() bool { return p.IndexType == indexPartitioned }

// has reports whether the table has a property, which must be one of trackedProperties.
func (p *Properties) has(name string) bool {
	return p.present[slices.Index(trackedProperties[:], name)]
}

// encode builds the properties block, which has sorted keys and a single restart point.
func (p *Properties) encode() []byte {
	all := maps.Clone(p.User)
	if all == nil {
		all = map[string]string{}
	}
	varint := func(v uint64) string { return string(binary.AppendUvarint(nil, v)) }
	fixed64 := func(v uint64) string { return string(binary.LittleEndian.AppendUint64(nil, v)) }
	for name, v := range p.numberFields() {
		all[name] = varint(*v)
	}
	for _, optional := range []string{"rocksdb.index.partitions", "rocksdb.top-level.index.size"} {
		if p.indexPartitions == 0 {
			delete(all, optional)
		}
	}
	for name, v := range p.stringFields() {
		if *v != "" {
			all[name] = *v
		}
	}
	all[propIndexType] = string(binary.LittleEndian.AppendUint32(nil, p.IndexType))
	all[propIndexUserKey] = varint(bit(p.IndexKeyIsUserKey))
	all[propIndexDelta] = varint(bit(p.IndexValueIsDelta))
	all[propWholeKey] = string('0' + rune(bit(p.wholeKeyFiltering)))
	all[propPrefix] = string('0' + rune(bit(p.prefixFiltering)))
	if p.ExternalVersion > 0 {
		all[propExternalVersion] = string(binary.LittleEndian.AppendUint32(nil, p.ExternalVersion))
		all[propGlobalSeq] = fixed64(p.GlobalSeq)
	}
	if p.ExpiryCount > 0 {
		all[propExpiryMin] = fixed64(p.ExpiryMin)
		all[propExpiryMax] = fixed64(p.ExpiryMax)
		all[propExpiryCount] = fixed64(p.ExpiryCount)
	}
	if p.Hidden > 0 {
		all[propHidden] = fixed64(p.Hidden)
	}
	b := block.NewBuilder(math.MaxInt32)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		b.Add([]byte(name), []byte(all[name]))
	}
	return b.Finish()
}

func bit(b bool) uint64 {
	if b {
		return 1
	}
	return 0
}

// decodeProperties decodes a properties block.
func decodeProperties(data []byte, origin block.Origin) (Properties, error) {
	p := Properties{wholeKeyFiltering: true, prefixFiltering: true}
	numbers, texts := p.numberFields(), p.stringFields()
	var it block.RawIter
	if err := it.Init(data, origin); err != nil {
		return Properties{}, err
	}
	last := ""
	for first := true; it.Next(); first = false {
		name, v := string(it.Key()), it.Value()
		if name <= last && !first {
			return Properties{}, origin.Errorf("properties are out of order: %q after %q", name, last)
		}
		last = name
		if i := slices.Index(trackedProperties[:], name); i >= 0 {
			p.present[i] = true
		}
		if field := numbers[name]; field != nil {
			n, used := binary.Uvarint(v)
			if used <= 0 {
				return Properties{}, origin.Errorf("property %s is not a valid varint: %x", name, v)
			}
			*field = n
			continue
		}
		if field := texts[name]; field != nil {
			*field = string(v)
			continue
		}
		if err := p.decodeSpecial(name, v, origin); err != nil {
			return Properties{}, err
		}
	}
	return p, it.Err()
}

// decodeSpecial decodes a property that is in neither numberFields nor stringFields.
func (p *Properties) decodeSpecial(name string, v []byte, origin block.Origin) error {
	bad := func() error {
		return origin.Errorf("property %s has an invalid value of %d bytes: %x", name, len(v), v[:min(len(v), 16)])
	}
	switch name {
	case propIndexType, propExternalVersion:
		if len(v) != 4 {
			return bad()
		}
		n := binary.LittleEndian.Uint32(v)
		if name == propIndexType {
			p.IndexType = n
		} else {
			p.ExternalVersion = n
		}
	case propIndexUserKey, propIndexDelta:
		n, used := binary.Uvarint(v)
		if used <= 0 {
			return bad()
		}
		if name == propIndexUserKey {
			p.IndexKeyIsUserKey = n != 0
		} else {
			p.IndexValueIsDelta = n != 0
		}
	case propWholeKey:
		p.wholeKeyFiltering = string(v) != "0"
	case propPrefix:
		p.prefixFiltering = string(v) != "0"
	case propGlobalSeq, propExpiryMin, propExpiryMax, propExpiryCount, propHidden:
		if len(v) != 8 {
			return bad()
		}
		*map[string]*uint64{
			propGlobalSeq: &p.GlobalSeq, propExpiryMin: &p.ExpiryMin,
			propExpiryMax: &p.ExpiryMax, propExpiryCount: &p.ExpiryCount, propHidden: &p.Hidden,
		}[name] = binary.LittleEndian.Uint64(v)
	default:
		if p.User == nil {
			p.User = map[string]string{}
		}
		p.User[name] = string(v)
	}
	return nil
}
