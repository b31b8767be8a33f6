package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"strings"
	"syscall"

	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/base/zstd"
)

const (
	chunkDir, indexDir, damagedDir = "chunks", "indexes", "damaged"
	// chunkBytes is the size of the records at which a chunk ends.
	chunkBytes = 4 << 20
	// maxChunkBytes is protobuf's limit on a message. The last record may far exceed chunkBytes.
	maxChunkBytes = math.MaxInt32
)

// object describes the content of a stored api.BackupChunk.
type object struct {
	SHA256      string `json:"sha256"` // of the stored bytes
	StoredBytes int64  `json:"stored_bytes"`
	Bytes       int64  `json:"bytes"` // before compression
}

// chunk refers to a stored api.BackupChunk.
type chunk struct {
	Backup string `json:"backup,omitempty"` // ID of the backup that wrote it; empty in format 1
	object
	Index object `json:"index,omitzero"` // release 0.2.0 wrote none

	isIndex bool
	secret  *secretKey
}

func (c chunk) hasIndex() bool { return c.Index != object{} }

// isValid reports whether the name and the size of c are safe to use. An unencrypted manifest may
// be forged.
func (c chunk) isValid() bool {
	return chunkFile.MatchString(c.file()) && !strings.ContainsAny(c.file(), `/\`) && 0 <= c.Bytes && c.Bytes <= maxChunkBytes
}

// index returns the chunk that has the records of c without their siblings.
func (c chunk) index() chunk {
	return chunk{Backup: c.Backup, object: c.Index, isIndex: true, secret: c.secret}
}

func (c chunk) file() string {
	if c.Backup == "" {
		return c.SHA256
	}
	return c.Backup + "_" + c.SHA256
}

func (c chunk) name() string {
	if c.isIndex {
		return indexDir + "/" + c.file()
	}
	return chunkDir + "/" + c.file()
}

// damageMark returns the name of the empty object that keeps Create from reusing c.
func (c chunk) damageMark() string { return damagedDir + "/" + c.file() }

// writeChunk stores records and their index for the backup with the given ID and key.
func writeChunk(ctx context.Context, store Store, backup string, k *secretKey, records []*api.BackupRecord) (chunk, error) {
	c := chunk{Backup: backup, secret: k}
	if err := c.write(ctx, store, records); err != nil {
		return chunk{}, err
	}
	indexed := make([]*api.BackupRecord, len(records))
	for i, r := range records {
		indexed[i] = &api.BackupRecord{Key: r.Key, Fingerprint: r.Fingerprint, IndexedBytes: recordBytes(r)}
	}
	index := c.index()
	err := index.write(ctx, store, indexed)
	c.Index = index.object
	return c, err
}

// recordBytes returns the size of a record, given either that record or its entry in an index. It
// returns 0 for the removal of a key.
func recordBytes(r *api.BackupRecord) int64 {
	if len(r.Siblings) == 0 {
		return r.IndexedBytes
	}
	return int64(proto.Size(r))
}

// write stores records, and sets c.object.
func (c *chunk) write(ctx context.Context, store Store, records []*api.BackupRecord) error {
	raw, err := proto.Marshal(&api.BackupChunk{Records: records})
	if err != nil {
		return err
	}
	compressed, err := zstd.Compress(nil, raw, 0, nil)
	if err != nil {
		return err
	}
	stored, err := c.secret.encrypt(compressed)
	if err != nil {
		return err
	}
	c.object = object{hashOf(stored), int64(len(stored)), int64(len(raw))}
	return store.Put(ctx, c.name(), stored)
}

// fetch returns the stored bytes of c. The error matches ErrDamaged if c is missing or not intact.
func (c chunk) fetch(ctx context.Context, store Store) ([]byte, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	stored, err := store.Get(ctx, c.name())
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, fmt.Errorf("%w: %s is missing", ErrDamaged, c.name())
	case errors.Is(err, syscall.EIO): // a bad sector, or a checksum error of the file system
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	case err != nil:
		return nil, err
	case hashOf(stored) != c.SHA256:
		return nil, fmt.Errorf("%w: %s does not match its checksum", ErrDamaged, c.name())
	}
	return stored, nil
}

// read is like fetch, but returns the records.
func (c chunk) read(ctx context.Context, store Store) ([]*api.BackupRecord, error) {
	stored, err := c.fetch(ctx, store)
	if err != nil {
		return nil, err
	}
	records, err := c.decode(stored)
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", ErrDamaged, c.name(), err)
	}
	return records, nil
}

func (c chunk) decode(stored []byte) ([]*api.BackupRecord, error) {
	compressed, err := c.secret.decrypt(stored)
	if err != nil {
		return nil, err
	}
	raw, err := zstd.DecompressFrames(nil, compressed, int(c.Bytes))
	if err != nil {
		return nil, err
	}
	var m api.BackupChunk
	err = proto.Unmarshal(raw, &m)
	return m.Records, err
}
