package main

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// contextCache stores the causal context of the last read or write of each key, so that a later
// kvctl process can replace the versions that an earlier one saw. It uses one file per key, in one
// directory per set of endpoints and namespace. Several processes may use it concurrently.
type contextCache struct{ dir string }

// maxCachedContexts is the number of contexts per directory above which the oldest are evicted.
const maxCachedContexts = 1000

// newContextCache returns the cache for a set of endpoints and a namespace. The order of the
// endpoints does not matter.
func newContextCache(endpoints []string, namespace string) (*contextCache, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return nil, err
	}
	set := slices.Clone(endpoints)
	slices.Sort(set)
	if namespace != "" {
		set = append(set, namespace)
	}
	return &contextCache{filepath.Join(cache, "cambium", "contexts", digest([]byte(strings.Join(set, ","))))}, nil
}

func digest(b []byte) string {
	sum := sha256.Sum256(b)
	return fmt.Sprintf("%x", sum[:16])
}

// get returns the cached context of key, or nil if there is none.
func (c *contextCache) get(key []byte) ([]byte, error) {
	b, err := os.ReadFile(filepath.Join(c.dir, digest(key)))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return b, err
}

// set caches token as the context of key. An empty token removes the entry.
func (c *contextCache) set(key, token []byte) error {
	name := filepath.Join(c.dir, digest(key))
	if len(token) == 0 {
		if err := os.Remove(name); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	if err := os.MkdirAll(c.dir, 0o700); err != nil {
		return err
	}
	f, err := os.CreateTemp(c.dir, "new-*")
	if err != nil {
		return err
	}
	_, err = f.Write(token)
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), name) // concurrent readers never see a partial file
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return c.prune()
}

// prune evicts the least recently written tenth of the entries if the cache is over its limit.
func (c *contextCache) prune() error {
	entries, err := os.ReadDir(c.dir)
	if err != nil || len(entries) <= maxCachedContexts {
		return err
	}
	files := make([]fs.FileInfo, 0, len(entries))
	for _, e := range entries {
		if info, err := e.Info(); err == nil { // another process may have removed the file
			files = append(files, info)
		}
	}
	slices.SortFunc(files, func(a, b fs.FileInfo) int { return a.ModTime().Compare(b.ModTime()) })
	for _, f := range files[:len(files)/10] {
		if err := os.Remove(filepath.Join(c.dir, f.Name())); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}
