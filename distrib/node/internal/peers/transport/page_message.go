package transport

import (
	"encoding/binary"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

func (r *keysRequest) size() int {
	n := bodyOverhead + len(r.After) + len(r.Filter.Prefix)
	if r.Range != nil {
		n += len(r.Range.Start) + len(r.Range.End)
	}
	for _, key := range r.Keys {
		n += binary.MaxVarintLen32 + len(key)
	}
	return n
}

func (r *keysRequest) append(dst []byte) []byte {
	dst = append(dst, byte(r.Content), byte(r.Source), byte(r.Acceptor))
	dst = binary.BigEndian.AppendUint64(dst, r.First)
	dst = binary.BigEndian.AppendUint64(dst, r.Last)
	dst = appendBytes(dst, r.After)
	for _, n := range [...]int{r.Limit, r.Bytes, r.MaxRecordBytes} {
		dst = binary.AppendUvarint(dst, uint64(n))
	}
	dst = appendBool(appendBytes(dst, []byte(r.Filter.Prefix)), r.Filter.NoNamespace)
	dst = appendBool(dst, r.Range != nil)
	if r.Range != nil {
		dst = appendBool(appendBytes(appendBytes(dst, r.Range.Start), r.Range.End), r.Range.Reverse)
	}
	for _, key := range r.Keys {
		dst = appendBytes(dst, key)
	}
	if r.KnownHash != 0 {
		dst = binary.BigEndian.AppendUint64(dst, r.KnownHash)
	}
	return dst
}

func decodeKeys(b []byte) (*core.KeysRequest, error) {
	d := newDecoder(b)
	r := &core.KeysRequest{
		Content: core.Content(d.Byte()), Source: core.Source(d.Byte()), Acceptor: d.acceptorQuery(),
		First: d.Uint64(), Last: d.Uint64(), After: d.bytesOrNil(), Limit: d.size(), Bytes: d.size(), MaxRecordBytes: d.size(),
		Filter: core.KeyFilter{Prefix: string(d.bytes()), NoNamespace: d.bool()},
	}
	if d.bool() {
		r.Range = &core.KeyRange{Start: d.bytes(), End: d.bytes(), Reverse: d.bool()}
	}
	for r.Content == core.ListRecords && len(d.Rest) > 0 && d.Err == nil {
		r.Keys = append(r.Keys, d.bytes())
	}
	if r.Content == core.ListVersions && len(d.Rest) > 0 {
		r.KnownHash = d.Uint64()
	}
	if r.Content > core.ListCopy || r.Source > core.FromSalvage {
		d.Fail(fmt.Sprintf("unknown content %d or source %d", r.Content, r.Source))
	}
	return r, d.end("keys request")
}

// knownPage is the whole reply for core.Page.Known. Any other reply starts with a bool.
const knownPage = 2

func (r keysReply) size() int { return len(r.End) + entriesSize(r.Entries) }

func (r keysReply) append(dst []byte) []byte {
	if r.Known {
		return append(dst, knownPage)
	}
	dst = binary.AppendUvarint(appendBool(dst, r.Busy), uint64(r.Withheld))
	return appendEntries(appendBytes(dst, r.End), r.Entries)
}

func decodeKeysReply(b []byte) (core.Page, error) {
	if len(b) == 1 && b[0] == knownPage {
		return core.Page{Known: true}, nil
	}
	d := newDecoder(b)
	page := core.Page{Busy: d.bool(), Withheld: d.size(), End: d.bytesOrNil(), Entries: d.entries()}
	return page, d.end("keys reply")
}

func (r *mergePageRequest) size() int { return entriesSize(r.Entries) }

func (r *mergePageRequest) append(dst []byte) []byte {
	return appendEntries(append(dst, byte(r.Sync)), r.Entries)
}

func decodeMergePage(b []byte) (*core.MergePageRequest, error) {
	d := newDecoder(b)
	r := &core.MergePageRequest{Sync: core.Sync(d.Byte()), Entries: d.entries()}
	return r, d.end("merge page request")
}

func entriesSize(entries []core.PageEntry) int {
	n := bodyOverhead
	for i := range entries {
		k := &entries[i]
		n += bodyOverhead/4*(1+len(k.Dots)) + bodyOverhead*len(k.Record) + k.Bytes()
	}
	return n
}

func appendEntries(dst []byte, entries []core.PageEntry) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(entries)))
	for i := range entries {
		k := &entries[i]
		dst = appendDots(appendBytes(dst, k.Key), k.Dots)
		dst = appendBytes(appendAcceptorStatus(dst, &k.Acceptor), k.Register)
		start := len(dst)
		dst = binary.BigEndian.AppendUint32(dst, 0)
		if k.Record != nil {
			dst = core.AppendRecord(dst, k.Record)
			endFrame(dst, start)
		}
	}
	return dst
}

func (d *decoder) entries() []core.PageEntry {
	const minEntryBytes = 4 + lengthBytes
	entries := make([]core.PageEntry, d.Count(minEntryBytes))
	for i := range entries {
		entries[i] = core.PageEntry{Key: d.bytes(), Dots: d.dots(), Acceptor: d.acceptorStatus(), Register: d.bytesOrNil(), Record: d.sizedRecord()}
	}
	return entries
}

// sizedRecord decodes a length and a record of that length, or none if the length is 0.
func (d *decoder) sizedRecord() core.Record {
	length := d.Take(lengthBytes)
	if d.Err != nil {
		return nil
	}
	n := binary.BigEndian.Uint32(length)
	if uint64(n) > uint64(len(d.Rest)) {
		d.Fail("unexpected end of data")
	}
	if d.Err != nil || n == 0 {
		return nil
	}
	record, err := core.DecodeRecord(d.Take(int(n)))
	if err != nil {
		d.Fail(err.Error())
	}
	return record
}

func (d *decoder) bytesOrNil() []byte {
	if b := d.bytes(); len(b) > 0 {
		return b
	}
	return nil
}
