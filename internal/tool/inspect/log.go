package inspect

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/record"
	"github.com/cambiumdb/cambium/wal"
)

// Values of LogRecord.Type.
const (
	recordBatch   = "batch"      // a batch of writes
	recordPadding = "padding"    // fills the rest of a page; recovery skips it
	recordHeader  = "log header" // first record of a Cambium WAL segment; describes the previous one
	recordIngest  = "ingest"     // marks the sequence numbers used by ingested tables
)

// LogRecord is one record of a write-ahead log.
type LogRecord struct {
	Offset int64   `json:"offset"`
	Bytes  int     `json:"bytes"` // size of the payload
	Type   string  `json:"type"`
	Seq    uint64  `json:"seq"`   // of the first operation, or of the next batch if Count is 0
	Count  uint32  `json:"count"` // operations that consume a sequence number
	Ops    []Entry `json:"ops,omitempty"`
	// SyncedTo is the sync mark of a padding record. The file was durable up to this offset when
	// the record was written.
	SyncedTo *int64 `json:"synced_to,omitempty"`
	// PrevLog and PrevLastSeq are set for a log header. They are the number and the last sequence
	// number of the previous WAL segment.
	PrevLog     *uint64 `json:"prev_log,omitempty"`
	PrevLastSeq *uint64 `json:"prev_last_seq,omitempty"`
	// IngestedTo is set for an ingest record. It is the last sequence number of the ingested
	// tables.
	IngestedTo *uint64 `json:"ingested_to,omitempty"`
	// Problem is set if the record is corrupt or unsupported. Ops then holds the operations that
	// precede the problem.
	Problem string `json:"problem,omitempty"`
}

// Values of Log.State and Manifest.State.
const (
	EndClean   = "clean"   // no damaged record follows the last intact one
	EndTorn    = "torn"    // the last record is incomplete, which is normal after a crash
	EndCorrupt = "corrupt" // the file is damaged in a way that a crash does not explain
)

// Log summarizes a write-ahead log file.
type Log struct {
	File           string `json:"file"`
	Size           int64  `json:"size"`
	Number         uint64 `json:"number"`
	Records        int    `json:"records"`
	Batches        int    `json:"batches"`
	PaddingRecords int    `json:"padding_records"`
	Ops            uint64 `json:"ops"`
	FirstSeq       uint64 `json:"first_seq"` // 0 if there are no operations
	LastSeq        uint64 `json:"last_seq"`
	SyncedTo       int64  `json:"synced_to"` // highest sync mark in a padding record
	End            int64  `json:"end"`       // offset just after the last intact record
	State          string `json:"state"`
	Reason         string `json:"reason,omitempty"` // set unless State is EndClean
}

// DumpLog calls visit for each record of the WAL file at path, in order. It stops if visit returns
// an error.
//
// If the file is corrupt or has an unsupported record, DumpLog returns both a summary and an error.
// A torn tail is not an error. The summary is nil only if the file cannot be opened.
func DumpLog(path string, visit func(*LogRecord) error) (*Log, error) {
	fs := vfs.OS(nil)
	info, err := fs.Stat(path)
	if err != nil {
		return nil, err
	}
	num, err := logNumber(fs, path)
	if err != nil {
		return nil, err
	}
	sum := &Log{File: filepath.Base(path), Size: info.Size(), Number: num, State: EndClean}
	r, err := wal.OpenReader(fs, path, num)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	r.ParseSyncMark = batch.ParseSyncMark
	var problem error
	for {
		rec, off, err := r.Next()
		if err != nil {
			sum.End, sum.SyncedTo = r.End(), r.SyncedTo()
			return sum, errors.Join(sum.setEndState(err), problem)
		}
		lr, err := newLogRecord(rec, off)
		if err != nil && problem == nil {
			problem = recordError(path, off, err)
			if errors.Is(problem, engine.ErrCorruption) {
				sum.State, sum.Reason = EndCorrupt, problem.Error()
			}
		}
		sum.add(lr)
		if err := visit(lr); err != nil {
			return sum, err
		}
	}
}

// setEndState sets the state from the error that ended reading. It returns nil for the end of the
// file or a torn tail, and the classified error otherwise.
func (l *Log) setEndState(err error) error {
	var torn *wal.TornError
	switch {
	case err == io.EOF:
		return nil
	case errors.As(err, &torn):
		if l.State == EndClean {
			l.State, l.Reason = EndTorn, fmt.Sprintf("at %#x: %s", torn.Offset, torn.Reason)
		}
		return nil
	}
	err = classify(err)
	l.State, l.Reason = EndCorrupt, err.Error()
	return err
}

func recordError(path string, off int64, err error) error {
	if isUnsupported(err) {
		return classify(fmt.Errorf("%s: record at %#x: %w", path, off, err))
	}
	return &fileError{fmt.Errorf("corruption: %s: record at %#x: %w", path, off, err), engine.ErrCorruption}
}

// logNumber returns the number of a WAL file. It takes the number from the file name, or from the
// first record if the file has been renamed.
func logNumber(fs vfs.FS, path string) (uint64, error) {
	if t, num, ok := filename.Parse(filepath.Base(path)); ok && t == filename.Log {
		return num, nil
	}
	f, err := fs.Open(path, vfs.Buffered)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	var start [64]byte
	n, err := f.ReadAt(start[:], 0)
	if err != nil && err != io.EOF {
		return 0, err
	}
	if num, ok := record.LogNumber(start[:n]); ok {
		return uint64(num), nil
	}
	digits, _, _ := strings.Cut(filepath.Base(path), ".")
	num, err := strconv.ParseUint(digits, 10, 64)
	if err != nil {
		return 0, nil // only recyclable records need the number
	}
	return num, nil
}

// newLogRecord decodes a WAL record. After an error, the result holds the operations that were
// decoded before it.
func newLogRecord(rec []byte, off int64) (*LogRecord, error) {
	lr := &LogRecord{Offset: off, Bytes: len(rec), Type: recordBatch}
	lr.Seq, lr.Count, _ = batch.Header(rec)
	if batch.IsPadding(rec) {
		lr.Type = recordPadding
		if to, ok := batch.ParseSyncMark(rec); ok {
			lr.SyncedTo = &to
		}
		return lr, nil
	}
	r, err := batch.NewReader(rec)
	if err != nil {
		lr.Problem = err.Error()
		return lr, err
	}
	seq := lr.Seq
	for {
		op, ok, err := r.Next()
		if err != nil {
			lr.Problem = err.Error()
			return lr, err
		}
		if !ok {
			return lr, nil
		}
		if op.Kind == ikey.KindLogData {
			if h, ok := batch.ParseLogHeader(op.Value); ok && lr.Count == 0 {
				lr.Type, lr.PrevLog, lr.PrevLastSeq = recordHeader, &h.PrevLog, &h.PrevLastSeq
				continue
			}
			if last, ok := batch.ParseIngestMark(op.Value); ok && lr.Count == 0 {
				lr.Type, lr.IngestedTo = recordIngest, &last
				continue
			}
			lr.Ops = append(lr.Ops, Entry{Seq: seq, Kind: op.Kind.String(), Value: NewValue(op.Value)})
			continue
		}
		e := newEntry(ikey.Make(op.Key, seq, op.Kind), op.Value)
		e.ColumnFamily = op.Family
		lr.Ops = append(lr.Ops, *e)
		seq++
	}
}

func (l *Log) add(r *LogRecord) {
	l.Records++
	switch r.Type {
	case recordPadding:
		l.PaddingRecords++
	case recordBatch:
		l.Batches++
	}
	if r.Count > 0 {
		if l.Ops == 0 {
			l.FirstSeq = r.Seq
		}
		l.Ops += uint64(r.Count)
		l.LastSeq = r.Seq + uint64(r.Count) - 1
	}
}

// WriteText writes one line for the record and one for each operation.
func (r *LogRecord) WriteText(w io.Writer, s Style) {
	summary := fmt.Sprintf("seq %d, %d ops", r.Seq, r.Count)
	switch {
	case r.Type == recordPadding && r.SyncedTo != nil:
		summary = fmt.Sprintf("padding, synced to %#x", *r.SyncedTo)
	case r.Type == recordPadding:
		summary = "padding"
	case r.IngestedTo != nil:
		summary = fmt.Sprintf("tables ingested, up to seq %d", *r.IngestedTo)
	case r.PrevLog != nil && *r.PrevLog == 0:
		summary = "log header, no previous log"
	case r.PrevLog != nil:
		summary = fmt.Sprintf("log header, previous log %d ends at seq %d", *r.PrevLog, *r.PrevLastSeq)
	}
	fmt.Fprintf(w, "%#08x  %6d bytes  %s\n", r.Offset, r.Bytes, summary)
	for i := range r.Ops {
		op := &r.Ops[i]
		if op.Kind == ikey.KindLogData.String() {
			fmt.Fprintf(w, "            LOGDATA => %s\n", s.value(op.Value.Bytes()))
			continue
		}
		fmt.Fprintf(w, "            %s\n", op.text(s))
	}
	if r.Problem != "" {
		fmt.Fprintf(w, "            %s\n", s.problem(r.Problem))
	}
}

// WriteText implements Report.
func (l *Log) WriteText(w io.Writer, s Style) {
	fmt.Fprintf(w, "%s: log %d, %s, %d records (%d batches, %d padding), %d ops",
		s.heading(l.File), l.Number, formatSize(l.Size), l.Records, l.Batches, l.PaddingRecords, l.Ops)
	if l.Ops > 0 {
		fmt.Fprintf(w, ", seq %d to %d", l.FirstSeq, l.LastSeq)
	}
	fmt.Fprintln(w)
	switch l.State {
	case EndClean:
		fmt.Fprintf(w, "clean end at %#x\n", l.End)
	case EndTorn:
		fmt.Fprintf(w, "%s %s (normal after a crash; the earlier records are intact)\n", s.problem("torn tail"), l.Reason)
	default:
		fmt.Fprintf(w, "%s\n", s.problem(l.Reason))
	}
}
