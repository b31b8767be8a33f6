package batch

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// Cambium's LogData blobs start with magic and a kind byte. The package comment lists their fields.
const (
	magic         = "cambium"
	kindPadding   = 'F'
	kindLogHeader = 'H'
	kindIngest    = 'I'

	syncMarkLen  = len(magic) + 1 + 8
	logHeaderLen = len(magic) + 1 + 16
	ingestLen    = len(magic) + 1 + 8
)

// MinPadding is the length of the shortest padding batch, which has a header and an empty LogData.
const MinPadding = HeaderLen + 2

// AppendPadding appends a batch of exactly size bytes that contains only LogData to rep. seq is the
// sequence number of the next batch. The blob starts with mark if mark fits, and the rest of it is
// zeros. AppendPadding panics if size is less than MinPadding.
func AppendPadding(rep []byte, size int, seq uint64, mark []byte) []byte {
	if size < MinPadding {
		panic(fmt.Sprintf("batch: padding size is %d bytes, want at least %d", size, MinPadding))
	}
	end := len(rep) + size
	rep = append(rep, make([]byte, HeaderLen)...)
	SetHeader(rep[len(rep)-HeaderLen:], seq, 0)
	blob := paddingBlobLen(end - len(rep))
	if blob < 0 {
		// A single LogData op cannot have this size. An empty op takes two bytes, and the remaining
		// size is always possible.
		rep = AppendOp(rep, ikey.KindLogData, nil, nil)
		blob = paddingBlobLen(end - len(rep))
	}
	rep = append(rep, byte(ikey.KindLogData))
	rep = binary.AppendUvarint(rep, uint64(blob))
	if len(mark) <= blob {
		rep = append(rep, mark...)
	}
	return append(rep, make([]byte, end-len(rep))...)
}

// paddingBlobLen returns the blob length for which a LogData op is exactly size bytes long. It
// returns -1 if there is none, which happens at the sizes at which the length varint grows by a
// byte.
func paddingBlobLen(size int) int {
	for lenLen := 1; lenLen <= 5; lenLen++ {
		if n := size - 1 - lenLen; n >= 0 && uvarintLen(n) == lenLen {
			return n
		}
	}
	return -1
}

// SyncMarkBlob returns the start of a padding blob. It records that the WAL file was durable up to
// offset syncedTo when the padding was created.
func SyncMarkBlob(syncedTo int64) []byte {
	b := append(make([]byte, 0, syncMarkLen), magic...)
	b = append(b, kindPadding)
	return binary.LittleEndian.AppendUint64(b, uint64(syncedTo))
}

// Padding returns a padding batch of exactly size bytes to follow the batch prev. Only the header
// of prev is needed. Padding can be used as wal.Options.Padding.
func Padding(size int, prev []byte, syncedTo int64) []byte {
	seq, count, _ := Header(prev)
	return AppendPadding(make([]byte, 0, size), size, seq+uint64(count), SyncMarkBlob(syncedTo))
}

// ParseSyncMarkBlob returns the sync mark in a LogData blob. ok is false if the blob is not padding
// or is too short to hold a sync mark.
func ParseSyncMarkBlob(blob []byte) (syncedTo int64, ok bool) {
	if len(blob) < syncMarkLen || !hasMagic(blob, kindPadding) {
		return 0, false
	}
	v := int64(binary.LittleEndian.Uint64(blob[len(magic)+1:]))
	return v, v >= 0
}

// ParseSyncMark returns the sync mark in the batch rep. ok is false unless rep is padding with a
// sync mark. It can be used as wal.Reader.ParseSyncMark.
func ParseSyncMark(rep []byte) (syncedTo int64, ok bool) {
	blob, ok := lastLogData(rep)
	if !ok {
		return 0, false
	}
	return ParseSyncMarkBlob(blob)
}

// IsPadding reports whether rep contains only LogData and is neither a log header nor an ingest
// mark. WAL replay may skip such a batch.
func IsPadding(rep []byte) bool {
	blob, ok := lastLogData(rep)
	return ok && !hasMagic(blob, kindLogHeader) && !hasMagic(blob, kindIngest)
}

// lastLogData returns the last blob of rep. ok is false unless rep has a count of 0 and contains
// only LogData.
func lastLogData(rep []byte) (blob []byte, ok bool) {
	if _, count, ok := Header(rep); !ok || count != 0 {
		return nil, false
	}
	r, err := NewReader(rep)
	if err != nil {
		return nil, false
	}
	for {
		op, more, err := r.Next()
		if err != nil || (more && op.Kind != ikey.KindLogData) {
			return nil, false
		}
		if !more {
			return blob, ok
		}
		blob, ok = op.Value, true
	}
}

func hasMagic(blob []byte, kind byte) bool {
	return len(blob) > len(magic) && blob[len(magic)] == kind && bytes.HasPrefix(blob, []byte(magic))
}

// LogHeader is the first record of every WAL file that Cambium writes. Recovery uses it to check
// that the previous file was read to its end. Both fields are 0 if there is no previous file.
type LogHeader struct {
	PrevLog     uint64 // file number of the previous WAL file
	PrevLastSeq uint64 // last sequence number in that file
}

// AppendLogHeader appends a complete batch that contains a log header to rep. seq is the sequence
// number of the next batch.
func AppendLogHeader(rep []byte, seq, prevLog, prevLastSeq uint64) []byte {
	return appendLogDataBatch(rep, seq, kindLogHeader, prevLog, prevLastSeq)
}

// appendLogDataBatch appends a complete batch with one LogData blob, which consists of magic, kind
// and fields.
func appendLogDataBatch(rep []byte, seq uint64, kind byte, fields ...uint64) []byte {
	start := len(rep)
	rep = append(rep, make([]byte, HeaderLen)...)
	SetHeader(rep[start:], seq, 0)
	blob := append(make([]byte, 0, logHeaderLen), magic...)
	blob = append(blob, kind)
	for _, f := range fields {
		blob = binary.LittleEndian.AppendUint64(blob, f)
	}
	return AppendOp(rep, ikey.KindLogData, nil, blob)
}

// ParseLogHeader decodes a LogData blob. ok is false if the blob is not a log header.
func ParseLogHeader(blob []byte) (h LogHeader, ok bool) {
	if len(blob) < logHeaderLen || !hasMagic(blob, kindLogHeader) {
		return LogHeader{}, false
	}
	b := blob[len(magic)+1:]
	return LogHeader{PrevLog: binary.LittleEndian.Uint64(b), PrevLastSeq: binary.LittleEndian.Uint64(b[8:])}, true
}

// AppendIngestMark appends a complete batch that contains an ingest mark to rep. The mark records
// that ingested tables have consumed the sequence numbers up to lastSeq, so the next batch starts
// at lastSeq+1.
func AppendIngestMark(rep []byte, lastSeq uint64) []byte {
	return appendLogDataBatch(rep, lastSeq+1, kindIngest, lastSeq)
}

// ParseIngestMark decodes a LogData blob. ok is false if the blob is not an ingest mark.
func ParseIngestMark(blob []byte) (lastSeq uint64, ok bool) {
	if len(blob) < ingestLen || !hasMagic(blob, kindIngest) {
		return 0, false
	}
	return binary.LittleEndian.Uint64(blob[len(magic)+1:]), true
}
