package backup

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// Store holds the objects of backups. A name has the form "directory/file". The methods must be
// safe for concurrent use. Get and List must reflect every Put and Delete that has returned.
type Store interface {
	// Put creates or replaces an object atomically and durably.
	Put(ctx context.Context, name string, data []byte) error
	// Get returns an object. The error matches fs.ErrNotExist if there is none.
	Get(ctx context.Context, name string) ([]byte, error)
	// List returns the sizes of the objects in a directory, by file name. An unknown size is -1.
	List(ctx context.Context, dir string) (map[string]int64, error)
	// Delete durably removes an object if it exists.
	Delete(ctx context.Context, name string) error
	// String returns the store's location, for messages.
	String() string
}

// Dir is a Store in a local directory, which Put creates if necessary. Only the owner can read the
// files.
type Dir string

// String implements Store.
func (d Dir) String() string { return string(d) }

func (d Dir) path(name string) string { return filepath.Join(string(d), filepath.FromSlash(name)) }

const tempPrefix = ".tmp"

// Put implements Store. A crash can leave a file behind whose name starts with tempPrefix.
func (d Dir) Put(_ context.Context, name string, data []byte) error {
	path := d.path(name)
	dir := filepath.Dir(path)
	if err := vfs.MakePrivateDir(dir); err != nil {
		return err
	}
	f, err := os.CreateTemp(dir, tempPrefix)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		_ = os.Remove(f.Name()) // readers ignore it
		return err
	}
	return vfs.SyncDir(dir)
}

// Get implements Store.
func (d Dir) Get(_ context.Context, name string) ([]byte, error) { return os.ReadFile(d.path(name)) }

// List implements Store.
func (d Dir) List(_ context.Context, dir string) (map[string]int64, error) {
	entries, err := os.ReadDir(d.path(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	sizes := map[string]int64{}
	for _, e := range entries {
		sizes[e.Name()] = -1
		if info, err := os.Stat(d.path(dir + "/" + e.Name())); err == nil {
			sizes[e.Name()] = info.Size()
		}
	}
	return sizes, err
}

// Delete implements Store.
func (d Dir) Delete(_ context.Context, name string) error {
	switch err := os.Remove(d.path(name)); {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	}
	return vfs.SyncDir(filepath.Dir(d.path(name)))
}
