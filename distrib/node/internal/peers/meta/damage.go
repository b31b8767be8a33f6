package meta

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// When etcd reads a damaged file, it panics on one of its own goroutines or notices nothing at
// all, because its database has no checksums. A node therefore checks the files before it starts a
// member. It treats a damaged member like one whose data is missing: Reconcile removes the member
// with the quorum of the others, and adds a new one.

// errDataDamaged means that a member cannot start from its files.
var errDataDamaged = errors.New("the member's data is unusable")

// checkData returns errDataDamaged if the files of the stopped member in dir are corrupt.
func checkData(dir string) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true)) // the database is memory-mapped
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("%v", cause)
		}
		if err != nil {
			err = fmt.Errorf("%w: %w", errDataDamaged, err)
		}
	}()
	dir = filepath.Join(dir, etcdDataDir)
	logged, err := lastLogIndex(datadir.ToWALDir(dir))
	if err != nil {
		return fmt.Errorf("read the Raft log: %w", err)
	}
	applied, err := checkDatabase(datadir.ToBackendFileName(dir))
	if err != nil {
		return fmt.Errorf("read the database: %w", err)
	}
	if logged < applied {
		return fmt.Errorf("the Raft log ends at entry %d, but entry %d has been applied", logged, applied)
	}
	return nil
}

// lastLogIndex reads a WAL, which has checksums, and returns the index of its last entry.
func lastLogIndex(dir string) (uint64, error) {
	snapshots, err := wal.ValidSnapshotEntries(zap.NewNop(), dir)
	if err != nil {
		return 0, err
	}
	if len(snapshots) == 0 {
		return 0, errors.New("it has no snapshot record")
	}
	from := snapshots[len(snapshots)-1]
	log, err := wal.OpenForRead(zap.NewNop(), dir, from)
	if err != nil {
		return 0, err
	}
	defer log.Close()
	_, _, entries, err := log.ReadAll()
	if len(entries) == 0 {
		return from.GetIndex(), err
	}
	return entries[len(entries)-1].GetIndex(), err
}

// checkDatabase visits all entries of a member's database, and returns its last applied Raft index.
// It fails if a member that failed in this process still has the database locked.
func checkDatabase(path string) (applied uint64, err error) {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, Timeout: time.Second})
	if err != nil {
		return 0, err
	}
	defer db.Close()
	err = db.View(func(tx *bbolt.Tx) error {
		return tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
			var last []byte
			return b.ForEach(func(key, value []byte) error {
				if bytes.Compare(key, last) <= 0 || (b.Get(key) == nil && value != nil) {
					return fmt.Errorf("key %x of bucket %q is out of order", key, name)
				}
				last = key
				if bytes.Equal(name, schema.Meta.Name()) && bytes.Equal(key, schema.MetaConsistentIndexKeyName) {
					applied = binary.BigEndian.Uint64(value)
				}
				return checkEntry(name, value)
			})
		})
	})
	return applied, err
}

// checkEntry checks a value in a bucket of a member's database.
func checkEntry(bucket, value []byte) error {
	switch {
	case bytes.Equal(bucket, schema.Members.Name()) && !json.Valid(value):
		return errors.New("an entry of the member list is not valid JSON")
	case bytes.Equal(bucket, schema.Key.Name()):
		var kv mvccpb.KeyValue
		if err := proto.Unmarshal(value, &kv); err != nil || len(kv.Value) == 0 {
			return err
		}
		return verifyChecksum(kv.Value)
	}
	return nil
}

// quarantineData renames the data directory of the member in dir, if there is one.
func quarantineData(dir string) error {
	from := filepath.Join(dir, etcdDataDir)
	if err := os.Rename(from, from+".damaged-"+time.Now().UTC().Format("20060102T150405.000Z")); err != nil && !os.IsNotExist(err) {
		return err
	}
	return vfs.SyncDir(dir)
}

// checksumField starts the last field of a JSON object with a checksum. Its value has eight hex
// digits, the CRC-32C of all bytes before the field.
const checksumField = `,"CRC":"`

// withChecksum adds a checksum to a JSON object that has at least one field.
func withChecksum(object []byte) []byte {
	fields := object[:len(object)-1]
	return fmt.Appendf(slices.Clip(fields), `%s%08x"}`, checksumField, crc32.Checksum(fields, castagnoli))
}

// verifyChecksum checks the result of withChecksum. It accepts an object without a checksum.
func verifyChecksum(object []byte) error {
	end := len(object) - len(checksumField+`00000000"}`)
	switch {
	case !json.Valid(object):
		return errors.New("not valid JSON")
	case end > 0 && bytes.HasPrefix(object[end:], []byte(checksumField)) && !bytes.Equal(object, withChecksum(append(object[:end:end], '}'))):
		return errors.New("checksum mismatch")
	}
	return nil
}

// fatalHook makes a fatal log entry of etcd set failed and end its goroutine, instead of the
// process. A member that cannot write is lost, but the node can still serve its data.
type fatalHook struct{ failed *atomic.Bool }

func (h fatalHook) OnWrite(*zapcore.CheckedEntry, []zapcore.Field) {
	h.failed.Store(true)
	runtime.Goexit()
}

// failedCloseTimeout limits the wait for a failed member, which may never release its locks.
const failedCloseTimeout = 5 * time.Second

// closeFailed stops a failed or removed member as far as that is possible, and frees its ports.
func (e *Embedded) closeFailed() {
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		e.stop()
	}()
	select {
	case <-closed:
	case <-time.After(failedCloseTimeout):
		go e.etcd.Stop() // stop may still be waiting for a client's call
		e.ports.stopPeers()
	}
}

// noteStart records whether the node's member is too damaged to start.
func (s *Store) noteStart(err error) {
	damaged := errors.Is(err, errDataDamaged) || errors.Is(err, errCorruptMemberFile)
	if damaged && !s.damaged {
		s.options.Logger.Error("this node's etcd member is corrupt or has failed; replacing it as soon as the other members have a quorum", "error", err)
	}
	s.damaged, s.failed = damaged, err != nil && (s.failed || damaged)
}

// restartFailed starts a failed member again while etcd has no quorum, which may need that member.
func (s *Store) restartFailed(ctx context.Context) {
	if s.failed = s.failed || (s.member != nil && s.member.failed.Load()); s.failed && HasMember(s.options.Dir) {
		ctx, cancel := context.WithTimeout(ctx, s.Etcd.options.Timeout)
		defer cancel()
		_ = s.startMember(ctx, s.options.embedded()) // retried while s.failed is set
	}
}
