package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// addressFile lists the addresses of servers whose data Config.Reuse has kept. It exists only
// between a successful round and the next one, so the data of an interrupted round is not reused.
const addressFile = "addresses"

// dataDir returns the name of the directory for an engine's servers. With Reuse, the name includes
// the settings that determine the data.
func (c Config) dataDir(engine string, round int) string {
	if !c.Reuse {
		return fmt.Sprintf("%s-%d", engine, round+1)
	}
	name := engine
	if c.Scenario == upkeep {
		name = upkeep
	}
	if c.Partition {
		name += "-partition"
	}
	return fmt.Sprintf("%s-n%d-z%d-k%d-v%d-c%g-s%d", name, c.Nodes, c.Zones, c.Keys, int64(c.ValueSize), c.Compressible, c.Seed)
}

// claimData returns the addresses of the servers whose data has been kept in dir. If there are
// none, it makes dir an empty directory.
func claimData(dir string) (addrs []string, err error) {
	path := filepath.Join(dir, addressFile)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o777))
	}
	if err != nil {
		return nil, err
	}
	return strings.Fields(string(text)), os.Remove(path)
}

// keepData shuts the servers down cleanly, because they would start with a repair after a kill.
func (s *servers) keepData(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	if err := proc.Parallel(s.list, func(sv *server) error { return sv.Stop(ctx) }); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(s.dir, addressFile), []byte(strings.Join(s.addrs, "\n")), 0o666)
}

// cloneData copies the directory of stopped servers. It links the tables, which never change.
func cloneData(from, to string) error {
	return fs.WalkDir(os.DirFS(from), ".", func(name string, entry fs.DirEntry, err error) error {
		source, target := filepath.Join(from, name), filepath.Join(to, name)
		switch {
		case err != nil:
			return err
		case entry.IsDir():
			return os.Mkdir(target, 0o700)
		case filepath.Ext(name) == ".sst":
			return os.Link(source, target)
		}
		return copyFile(source, target)
	})
}

// copyFile writes single pages. Larger writes make Linux cache the file in large folios, and it
// would then count up to 2 MiB for each small write of etcd.
func copyFile(source, target string) error {
	content, err := os.ReadFile(source)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(target, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	for page := range slices.Chunk(content, os.Getpagesize()) {
		if _, err := f.Write(page); err != nil {
			return errors.Join(err, f.Close())
		}
	}
	return f.Close()
}
