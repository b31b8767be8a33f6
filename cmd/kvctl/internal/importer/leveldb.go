package importer

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/syndtr/goleveldb/leveldb"
	"github.com/syndtr/goleveldb/leveldb/journal"
	"github.com/syndtr/goleveldb/leveldb/opt"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/record"
)

// openLevelDB opens a database of LevelDB or goleveldb.
func openLevelDB(j *job) (*source, error) {
	num, err := filename.ReadCurrent(engine.NewOSFS(nil), j.from)
	if err != nil {
		return nil, err
	}
	manifest := filename.Base(filename.Manifest, num)
	var state levelDBState
	if err := readRecords(filepath.Join(j.from, manifest), state.apply); err != nil {
		return nil, err
	}
	if err := checkComparator(state.comparator); err != nil {
		return nil, err
	}
	j.warnUnlistedTables(func(num uint64) bool { return num >= state.nextFile })
	err = j.linkAll(func(name string) bool {
		return name == currentFile || filepath.Ext(name) == ".ldb" || filepath.Ext(name) == ".sst"
	})
	if err != nil {
		return nil, err
	}
	err = writeRecords(filepath.Join(j.view, manifest), func(write func([]byte) error) error {
		resetSeq := []byte{4, 0} // see mergeLevelDBLogs
		return cmp.Or(readRecords(filepath.Join(j.from, manifest), write), write(resetSeq))
	})
	if err != nil {
		return nil, err
	}
	err = writeRecords(filename.Path(j.view, filename.Log, state.logNum), func(write func([]byte) error) error {
		return j.mergeLevelDBLogs(state, write)
	})
	if err != nil {
		return nil, err
	}
	db, err := leveldb.OpenFile(j.view, &opt.Options{ReadOnly: true, ErrorIfMissing: true, Strict: opt.StrictAll})
	if err != nil {
		return nil, err
	}
	return &source{families: []family{{defaultFamily, scanLevelDB(db)}}, close: db.Close}, nil
}

func scanLevelDB(db *leveldb.DB) scanner {
	return func(yield func(pair) bool) error {
		it := db.NewIterator(nil, &opt.ReadOptions{DontFillCache: true})
		defer it.Release()
		for it.Next() && yield(pair{key: it.Key(), value: it.Value()}) {
		}
		err := it.Error()
		if err != nil && strings.Contains(err.Error(), "unknown compression type") {
			return unsupportedf("only Snappy compression is supported for LevelDB: %v", err)
		}
		return err
	}
}

// readRecords passes the records of a file in LevelDB's log format to visit. An incomplete last
// record is a *record.TornError.
func readRecords(path string, visit func([]byte) error) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	for r := record.NewReader(f, filepath.Base(path), 0); ; {
		rec, err := r.Next()
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		if err := visit(rec); err != nil {
			return err
		}
	}
}

// writeRecords creates a file in LevelDB's log format, with the records that fill passes to write.
func writeRecords(path string, fill func(write func([]byte) error) error) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	buf := bufio.NewWriter(f)
	w := journal.NewWriter(buf)
	err = fill(func(rec []byte) error {
		out, err := w.Next()
		if err == nil {
			_, err = out.Write(rec)
		}
		return err
	})
	return errors.Join(err, w.Close(), buf.Flush(), f.Close())
}

// levelDBState holds the fields of LevelDB's manifest that goleveldb does not expose.
type levelDBState struct {
	comparator                         string
	logNum, prevLog, nextFile, lastSeq uint64
}

// levelDBFields has the layout of each tag of a manifest record: n is a number, and s is a string.
var levelDBFields = map[byte]string{1: "s", 2: "n", 3: "n", 4: "n", 5: "ns", 6: "nn", 7: "nnnss", 9: "n"}

// apply updates s with a manifest record.
func (s *levelDBState) apply(rec []byte) error {
	numbers := map[byte]*uint64{2: &s.logNum, 3: &s.nextFile, 4: &s.lastSeq, 9: &s.prevLog}
	for len(rec) > 0 {
		tag := rec[0]
		rec = rec[1:]
		if levelDBFields[tag] == "" {
			return unsupportedf("the manifest has tag %d, which LevelDB does not write", tag)
		}
		for _, kind := range levelDBFields[tag] {
			n, size := binary.Uvarint(rec)
			if size <= 0 || (kind == 's' && n > uint64(len(rec)-size)) {
				return damagedf("the manifest has an incomplete field with tag %d", tag)
			}
			rec = rec[size:]
			if tag == 1 {
				s.comparator = string(rec[:n])
			}
			if kind == 's' {
				rec = rec[n:]
			} else if field := numbers[tag]; field != nil {
				*field = n
			}
		}
	}
	return nil
}

// liveLevelDBLogs returns the names of the logs that have not been flushed, oldest first.
func (j *job) liveLevelDBLogs(s levelDBState) (names []string, _ error) {
	var nums []uint64
	for _, name := range j.sourceFiles("*.log") {
		if _, num, ok := filename.Parse(name); ok && (num >= s.logNum || num == s.prevLog) {
			nums = append(nums, num)
		}
	}
	if s.logNum != 0 && !slices.Contains(nums, s.logNum) {
		return nil, damagedf("%s, which holds the latest writes, is missing", filename.Base(filename.Log, s.logNum))
	}
	slices.Sort(nums)
	for _, num := range nums {
		names = append(names, filename.Base(filename.Log, num))
	}
	return names, nil
}

// mergeLevelDBLogs passes the batches of the live logs to write, which builds one log in the view.
// goleveldb cannot replay the original logs:
//
//   - In read-only mode it fails if there is more than one.
//   - In strict mode it rejects a torn tail, and otherwise it skips damage anywhere.
//   - It treats a batch below the manifest's sequence number as damage. LevelDB leaves such batches
//     if it accepts writes during a flush or a compaction.
//
// The batches must keep their sequence numbers, because a goleveldb transaction can write a table
// that is newer than a live log. The view's manifest therefore has the sequence number 0, and an
// empty batch at the end of the log restores the real one.
func (j *job) mergeLevelDBLogs(s levelDBState, write func([]byte) error) error {
	logs, err := j.liveLevelDBLogs(s)
	if err != nil {
		return err
	}
	var seq uint64
	var torn *record.TornError
	for _, name := range logs {
		err := readRecords(filepath.Join(j.from, name), func(batch []byte) error {
			if torn != nil {
				return damagedf("%v, but %s has later writes", torn, name)
			}
			return appendLevelDBBatch(write, batch, &seq)
		})
		// As in LevelDB's paranoid mode, only a record that is cut off counts as a torn tail.
		if errors.As(err, &torn) && !strings.Contains(torn.Reason, "checksum") {
			j.warnTornTail(name, torn.Offset)
		} else if err != nil {
			return err
		}
	}
	seq = max(seq, s.lastSeq)
	return appendLevelDBBatch(write, make([]byte, 12), &seq)
}

// appendLevelDBBatch writes batch with a sequence number of at least *seq, and advances *seq past
// it. A batch starts with its sequence number (8 bytes) and its number of operations (4 bytes).
func appendLevelDBBatch(write func([]byte) error, batch []byte, seq *uint64) error {
	if len(batch) < 12 {
		return damagedf("a log has a batch of only %d bytes", len(batch))
	}
	*seq = max(*seq, binary.LittleEndian.Uint64(batch))
	binary.LittleEndian.PutUint64(batch, *seq)
	*seq += uint64(binary.LittleEndian.Uint32(batch[8:]))
	return write(batch)
}
