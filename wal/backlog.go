package wal

import (
	"cmp"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// The backlog file
//
// A record that is committed without a sync waits in memory, so that the log can merge, compress
// and write it together with others. Append therefore also copies it to the backlog file, through a
// shared mapping. The kernel keeps that copy if the process is killed. The file is never synced,
// and after a power failure it has an arbitrary subset of the records.
//
//	file   = salt (4), slots of 32 KiB
//	record = checksum (4), length (4), Position.Segment (8), Position.Records (8), payload
//
// Integers are little-endian. The checksum is a CRC-32C of the rest of the record. It starts from
// the random salt, so that the bytes of a payload cannot pass for a record.
//
// Records are stored one after another in a run of consecutive slots. A slot is free again once its
// records are in their segment. A new run takes the first free slots, so a log that keeps up with
// its writers reuses the same few pages.

const (
	saltBytes           = 4
	slotBytes           = 32 << 10
	backlogRecordHeader = 24
	// maxSlots allows for headers and for the unused ends of runs. If they take more, Append waits
	// for a write.
	maxSlots = 2 * maxBacklog / slotBytes
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// errNoFreeSlots means that the backlog file is full and must not grow.
var errNoFreeSlots = errors.New("the backlog file is full")

// backlogFile is the writer of the backlog file. It identifies a record by the value that
// Log.writtenBytes will have once the record is in its segment.
type backlogFile struct {
	opts *Options

	mu         sync.Mutex // guards the fields below, and is held during I/O
	file       vfs.File   // nil until the first record
	salt       uint32
	writeback  writebackMeter
	lastRecord []int64 // for each slot, the ID of the last record that needs it
	runStart   int     // the first slot of the current run
	next, end  int64   // the unused part of the current run, relative to the first slot
	// head holds a record's header and the start of its payload, so a small record needs one write.
	head [2 << 10]byte
}

// add stores rec, which ends at pos in the log and has the given ID. written is Log.writtenBytes.
// The records with IDs up to written are in their segments, so add may reuse their slots.
func (b *backlogFile) add(rec []byte, pos Position, id, written int64) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	size := int64(backlogRecordHeader + len(rec))
	if b.next+size > b.end {
		if err := b.startRun(int((size+slotBytes-1)/slotBytes), written); err != nil {
			return err
		}
	}
	h := b.head[:backlogRecordHeader+copy(b.head[backlogRecordHeader:], rec)]
	rest := rec[len(h)-backlogRecordHeader:]
	binary.LittleEndian.PutUint32(h[4:], uint32(len(rec)))
	binary.LittleEndian.PutUint64(h[8:], pos.Segment)
	binary.LittleEndian.PutUint64(h[16:], uint64(pos.Records))
	binary.LittleEndian.PutUint32(h, crc32.Update(crc32.Update(b.salt, castagnoli, h[4:]), castagnoli, rest))
	_, err := b.file.WriteAt(h, saltBytes+b.next)
	if err == nil && len(rest) > 0 {
		_, err = b.file.WriteAt(rest, saltBytes+b.next+int64(len(h)))
	}
	if err != nil {
		b.end = 0 // a reader could not find later records of this run
		return err
	}
	// A reader needs the earlier records of the run to find this one, so they keep their slots.
	for i := b.runStart; i < int(b.end/slotBytes); i++ {
		b.lastRecord[i] = id
	}
	b.next += size
	return nil
}

// startRun makes the first n consecutive free slots the current run. It extends the file if
// necessary.
func (b *backlogFile) startRun(n int, written int64) error {
	first := 0
	for i := 0; i < len(b.lastRecord) && i < first+n; i++ {
		if b.lastRecord[i] > written {
			first = i + 1
		}
	}
	if first+n > len(b.lastRecord) {
		if err := b.grow(first + n); err != nil {
			return err
		}
	}
	b.writeback.startRun(first, n)
	b.runStart, b.next, b.end = first, int64(first)*slotBytes, int64(first+n)*slotBytes
	return nil
}

// grow extends the file to at least n slots. On a nearly full disk it allows only one slot. Without
// that slot, Append would flush each record, and so use a whole page of the segment for it.
func (b *backlogFile) grow(n int) error {
	if n > maxSlots || (n > 1 && b.opts.LowSpace != nil && b.opts.LowSpace()) {
		return errNoFreeSlots
	}
	if b.file == nil {
		if err := b.create(); err != nil {
			return err
		}
	}
	n = min(maxSlots, max(n, 2*len(b.lastRecord)))
	if err := b.file.Preallocate(saltBytes + int64(n)*slotBytes); err != nil {
		return err
	}
	b.lastRecord = append(b.lastRecord, make([]int64, n-len(b.lastRecord))...)
	return nil
}

func (b *backlogFile) size() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return int64(len(b.lastRecord)) * slotBytes
}

// create starts a new file. An old one may be hard-linked into a copy of the directory.
func (b *backlogFile) create() error {
	fsys, path := b.opts.BacklogFS, b.opts.BacklogPath
	if err := fsys.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	f, err := fsys.Create(path, vfs.Buffered)
	if err != nil {
		return err
	}
	b.salt = rand.Uint32()
	if _, err := f.WriteAt(binary.LittleEndian.AppendUint32(nil, b.salt), 0); err != nil {
		return errors.Join(err, f.Close())
	}
	b.file = vfs.Map(f, saltBytes+maxSlots*slotBytes)
	if b.file != f && b.opts.OnWrite != nil {
		b.writeback = newWritebackMeter(b.file, b.opts)
	}
	return nil
}

// close closes and removes the file. If the file has records with IDs above written, close keeps
// it, and also leaves it open if onlyIfUnused is set. After a close, add starts a new file.
func (b *backlogFile) close(written int64, onlyIfUnused bool) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	used := slices.ContainsFunc(b.lastRecord, func(id int64) bool { return id > written })
	if b.file == nil || (used && onlyIfUnused) {
		return nil
	}
	b.writeback.endRun()
	b.writeback = writebackMeter{}
	err := b.file.Close()
	b.file, b.lastRecord, b.next, b.end = nil, nil, 0, 0
	if used {
		return err
	}
	return errors.Join(err, b.opts.BacklogFS.Remove(b.opts.BacklogPath))
}

// BacklogRecord is a record in a backlog file.
type BacklogRecord struct {
	Position // the point just after the record
	Data     []byte
}

// ReadBacklog returns the intact records of a backlog file in the order of the log, or none if the
// file does not exist. They may have gaps, and the earlier ones are usually in their segments too.
//
// After the writing process has been killed, the segments and the result together hold every record
// whose Commit returned nil. The file has no PerWrite records, so a gap can precede such a record
// unless Commit also returned nil for all earlier PerWrite records.
func ReadBacklog(fsys vfs.FS, path string) (records []BacklogRecord, _ error) {
	data, err := vfs.ReadFile(fsys, path, saltBytes+maxSlots*slotBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil || len(data) < saltBytes {
		return nil, err
	}
	salt, slots := binary.LittleEndian.Uint32(data), data[saltBytes:]
	for at := 0; at < len(slots); {
		rec, ok := decodeBacklogRecord(slots[at:], salt)
		if ok {
			records, at = append(records, rec), at+backlogRecordHeader+len(rec.Data)
		} else {
			at += slotBytes - at%slotBytes
		}
	}
	slices.SortFunc(records, func(a, b BacklogRecord) int {
		return cmp.Or(cmp.Compare(a.Segment, b.Segment), cmp.Compare(a.Records, b.Records))
	})
	return records, nil
}

// decodeBacklogRecord returns the record at the start of b, if there is an intact one.
func decodeBacklogRecord(b []byte, salt uint32) (rec BacklogRecord, ok bool) {
	if len(b) < backlogRecordHeader {
		return rec, false
	}
	end := backlogRecordHeader + int64(binary.LittleEndian.Uint32(b[4:]))
	rec.Position = Position{Segment: binary.LittleEndian.Uint64(b[8:]), Records: int64(binary.LittleEndian.Uint64(b[16:]))}
	if rec.Records == 0 || end > int64(len(b)) || binary.LittleEndian.Uint32(b) != crc32.Update(salt, castagnoli, b[4:end]) {
		return rec, false
	}
	rec.Data = b[backlogRecordHeader:end:end]
	return rec, true
}
