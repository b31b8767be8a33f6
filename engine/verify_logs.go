package engine

import (
	"errors"
	"io"
	"io/fs"
	"math"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/record"
	"github.com/cambiumdb/cambium/wal"
)

// verifyLogs checks the manifest and the WAL while they are being written. It reads each only as
// far as it was durable at the start, so a write in progress cannot look like damage. It ignores an
// error in a file that has been replaced meanwhile, because that file may have been truncated or
// recycled.
func (v *verifier) verifyLogs() error {
	return v.withVersion(v.db.defaultFamily, func(*manifest.Version) error {
		v.verifyManifest()
		v.verifyWAL()
		return nil
	})
}

func (v *verifier) verifyManifest() {
	db := v.db
	num := db.set.ManifestNum()
	name, left := filename.Base(filename.Manifest, num), db.set.Edits()
	err := manifest.Read(v.fs, filename.Path(db.dir, filename.Manifest, num), func(*manifest.Edit, int64) error {
		left--
		if left == 0 {
			return io.EOF
		}
		return nil
	})
	if left > 0 {
		err = lostRecords(name, err)
	} else if current, e := filename.ReadCurrent(v.fs, db.dir); e == nil && current == num {
		return
	} else {
		name = filename.Base(filename.Current, 0)
		if e != nil {
			err = lostRecords(name, e)
		} else {
			err = corrupt.Errorf(name, -1, "file names manifest %d, but the database uses %d", current, num)
		}
	}
	db.set.Edits() // waits for an edit that may be replacing the manifest
	if !db.set.InDoubt() && db.set.ManifestNum() == num {
		v.problem(name, err)
	}
}

// verifyWAL checks the unflushed segments up to the last sync. That includes the padding after the
// last write, because recovery must read past it to reach later writes.
func (v *verifier) verifyWAL() {
	db := v.db
	log := db.currentWAL()
	if log.SyncAll() != nil {
		return // the WAL is being replaced
	}
	last, synced := log.Synced()
	segments := log.Segments()
	for i, num := range segments {
		if num < db.set.LogNum() || num > last {
			continue
		}
		end := int64(math.MaxInt64)
		if num == last {
			end = synced
		}
		seq, err := v.scanWAL(num, end)
		var torn *record.TornError
		switch {
		case err == nil:
			return
		case err != io.EOF && !errors.As(err, &torn):
		case num < last && i+1 < len(segments):
			if next, _ := v.scanWAL(segments[i+1], 0); next <= seq {
				continue // if the next segment is unreadable, the next iteration reports that
			}
		}
		if num >= db.set.LogNum() && db.walErrors.cause() == nil {
			name := filename.Base(filename.Log, num)
			v.problem(name, lostRecords(name, err))
		}
	}
}

// scanWAL reads a segment up to the offset end, but at least its header. It returns the last
// sequence number, and an error if it has stopped before end.
func (v *verifier) scanWAL(num uint64, end int64) (seq uint64, err error) {
	// The writer truncates a segment's unused space when it is idle and when the segment is full.
	for range 3 {
		if seq, err = v.scanWALOnce(num, end); !errors.Is(err, io.ErrUnexpectedEOF) {
			break
		}
	}
	return seq, err
}

func (v *verifier) scanWALOnce(num uint64, end int64) (seq uint64, err error) {
	r, err := wal.OpenReader(v.fs, filename.Path(v.db.dir, filename.Log, num), num)
	if err != nil {
		return 0, err
	}
	defer r.Close()
	for {
		rec, _, err := r.Next()
		if err != nil {
			return seq, err
		}
		first, count, _ := batch.Header(rec)
		if last, ok := batch.ParseIngestMark(logData(rec)); ok {
			seq = last
		} else if _, ok := batch.ParseLogHeader(logData(rec)); ok || count > 0 {
			seq = first + uint64(count) - 1
		}
		if r.End()+int64(record.TrailerLen(int(r.End()%record.BlockSize), true)) >= end {
			return seq, nil
		}
	}
}

// lostRecords returns the error for a log whose reader stopped with err before the end of its
// durable records. err may be nil.
func lostRecords(name string, err error) error {
	var torn *record.TornError
	switch {
	case err == nil || err == io.EOF:
		return corrupt.Errorf(name, -1, "file ends before its last durable record")
	case errors.As(err, &torn):
		return corrupt.Errorf(name, torn.Offset, "%s", torn.Reason)
	case errors.Is(err, fs.ErrNotExist):
		return corrupt.Errorf(name, -1, "file is missing")
	}
	return err
}
