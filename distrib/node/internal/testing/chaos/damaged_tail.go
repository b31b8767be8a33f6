package chaos

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/filename"
	walrecord "github.com/cambiumdb/cambium/internal/lsm/record"
)

// startWithDamagedTail damages the last write of a killed node, and starts the node. It fails
// unless the node reports the damage.
func (c *cluster) startWithDamagedTail(ctx context.Context, n *node) error {
	logPath := filepath.Join(c.dir, n.name+".log")
	before, err := os.Stat(logPath)
	if err != nil {
		return err
	}
	if err := damageTail(filepath.Join(n.dir, "data")); err != nil {
		return err
	}
	if err := c.start(ctx, n); err != nil {
		return err
	}
	log, err := os.ReadFile(logPath)
	if err != nil {
		return err
	}
	if !bytes.Contains(log[before.Size():], []byte("dropped a torn or damaged tail")) {
		return fmt.Errorf("%s did not report its damaged WAL tail", n.name)
	}
	return nil
}

// damageTail flips a bit in the last written page of the WAL in dir. It also deletes the backlog,
// which a power failure may lose.
func damageTail(dir string) error {
	if err := os.RemoveAll(filename.Path(dir, filename.Backlog, 0)); err != nil {
		return err
	}
	segments, err := filepath.Glob(filepath.Join(dir, "*.log"))
	if err != nil {
		return err
	}
	for _, path := range slices.Backward(segments) {
		contents, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		if end := segmentEnd(path, contents); end > 0 {
			const page = 4096
			contents[(end-1)/page*page] ^= 1 // each page starts with a checksum
			return os.WriteFile(path, contents, 0o600)
		}
		if err := os.Remove(path); err != nil { // as if the power had failed before the rotation
			return err
		}
	}
	return fmt.Errorf("the WAL in %s has no records", dir)
}

// segmentEnd returns the offset after the last intact record of a WAL segment.
func segmentEnd(path string, contents []byte) (end int64) {
	_, number, _ := filename.Parse(filepath.Base(path))
	r := walrecord.NewLogReader(bytes.NewReader(contents), path, number)
	for {
		if _, err := r.Next(); err != nil {
			return end
		}
		end = r.End()
	}
}
