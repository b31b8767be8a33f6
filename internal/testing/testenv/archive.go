package testenv

import (
	"archive/tar"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
)

const archiveExt = ".tar.zst"

// RocksDBArchives returns the paths of the archives in testdata/rocksdb that match pattern, such as
// "7.8/*" or "11.8/blob". The pattern omits the extension. The README in testdata/rocksdb describes
// the archives.
func RocksDBArchives(t testing.TB, pattern string) []string {
	t.Helper()
	return findTestdata(t, "rocksdb/"+pattern+archiveExt)
}

// findTestdata returns the paths that match pattern in the repository's testdata directory.
func findTestdata(t testing.TB, pattern string) []string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		paths, err := filepath.Glob(filepath.Join(dir, "testdata", pattern))
		if err != nil {
			t.Fatal(err)
		}
		if len(paths) > 0 {
			return paths
		}
	}
	Missing(t, "testdata/"+pattern+", which is only part of a clone of the repository")
	return nil
}

// Unpack extracts an archive into a temporary directory, and returns the archive's top directory.
// For one of RocksDBArchives, that contains db and expect.txt.
func Unpack(t testing.TB, archive string) string {
	t.Helper()
	root := t.TempDir()
	if err := extract(archive, root); err != nil {
		t.Fatalf("unpack %s: %v", archive, err)
	}
	return filepath.Join(root, strings.TrimSuffix(filepath.Base(archive), archiveExt))
}

// pack is the inverse of extract.
func pack(archive, root string) error {
	var b bytes.Buffer
	z, err := zstd.NewWriter(&b, zstd.WithEncoderLevel(zstd.SpeedBetterCompression))
	if err != nil {
		return err
	}
	w := tar.NewWriter(z)
	if err := errors.Join(w.AddFS(os.DirFS(root)), w.Close(), z.Close()); err != nil {
		return err
	}
	return os.WriteFile(archive, b.Bytes(), 0o644)
}

func extract(archive, root string) error {
	f, err := os.Open(archive)
	if err != nil {
		return err
	}
	defer f.Close()
	z, err := zstd.NewReader(f, zstd.WithDecoderConcurrency(1))
	if err != nil {
		return err
	}
	defer z.Close()
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		if !filepath.IsLocal(h.Name) {
			return fmt.Errorf("member %q is outside the archive's directory", h.Name)
		}
		if h.Typeflag == tar.TypeDir {
			err = os.MkdirAll(filepath.Join(root, h.Name), 0o755)
		} else {
			err = extractFile(filepath.Join(root, h.Name), r)
		}
		if err != nil {
			return err
		}
	}
}

func extractFile(path string, r io.Reader) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	content, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	return os.WriteFile(path, content, 0o644)
}

// ExpectedScans returns RocksDB's own scan of each column family in an unpacked archive, by name.
func ExpectedScans(t testing.TB, root string) map[string]string {
	t.Helper()
	scans := make(map[string]string)
	paths, _ := filepath.Glob(filepath.Join(root, "expect.*")) // the pattern is valid
	for _, path := range paths {
		scan, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		family := strings.TrimPrefix(strings.TrimSuffix(filepath.Base(path), ".txt"), "expect")
		scans[cmp.Or(strings.TrimPrefix(family, "."), "default")] = string(scan)
	}
	return scans
}
