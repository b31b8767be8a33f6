package fuzz

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"os"
	"path"
	"runtime/metrics"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

const mib = 1 << 20

// requireAllocLimit runs fn and fails the test if it allocates more than limit bytes on the Go
// heap.
func requireAllocLimit(t *testing.T, limit uint64, fn func()) {
	t.Helper()
	before := allocated()
	fn()
	if n := allocated() - before; n > limit {
		t.Fatalf("allocated %d bytes, want at most %d", n, limit)
	}
}

func allocated() uint64 {
	s := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(s)
	return s[0].Value.Uint64()
}

// requireTypedError fails the test unless err is a corrupt.Error that names file, or one of the
// functions in as accepts it.
func requireTypedError(t *testing.T, err error, file string, as ...func(error) bool) {
	t.Helper()
	if ce, ok := corrupt.As(err); ok {
		if path.Base(ce.File) != file {
			t.Fatalf("error names %q, want %q: %v", ce.File, file, err)
		}
		return
	}
	for _, is := range as {
		if is(err) {
			return
		}
	}
	t.Fatalf("error has an unexpected type: %T %v", err, err)
}

// is reports whether err has a T in its chain.
func is[T error](err error) bool {
	var target T
	return errors.As(err, &target)
}

func isUnsupported(err error) bool { return errors.Is(err, corrupt.ErrUnsupported) }

// bytesFile is a read-only vfs.File backed by a slice.
type bytesFile struct {
	*bytes.Reader
	name string
}

func newFile(name string, b []byte) *bytesFile { return &bytesFile{bytes.NewReader(b), name} }

var errReadOnly = errors.New("read-only")

func (f *bytesFile) WriteAt([]byte, int64) (int, error) { return 0, errReadOnly }
func (f *bytesFile) Close() error                       { return nil }
func (f *bytesFile) Name() string                       { return f.name }
func (f *bytesFile) Size() (int64, error)               { return f.Reader.Size(), nil }
func (f *bytesFile) Truncate(int64) error               { return errReadOnly }
func (f *bytesFile) Preallocate(int64) error            { return errReadOnly }
func (f *bytesFile) PunchHole(int64, int64) error       { return errReadOnly }
func (f *bytesFile) IsLastReference() bool              { return false }
func (f *bytesFile) Sync() error                        { return nil }
func (f *bytesFile) Direct() bool                       { return false }
func (f *bytesFile) Alignment() int                     { return 4096 }

var _ vfs.File = (*bytesFile)(nil)

// create creates a file in m and returns a writer for it.
func create(t testing.TB, m *vfs.Mem, name string) *vfs.SequentialWriter {
	t.Helper()
	_ = m.Remove(name) // an earlier call may have created it
	f, err := m.Create(name, vfs.Buffered)
	must(t, err)
	return vfs.NewSequentialWriter(f, vfs.WriterOptions{BufferBytes: 4096})
}

// store writes b to a file in m.
func store(t testing.TB, m *vfs.Mem, name string, b []byte) {
	t.Helper()
	w := create(t, m, name)
	_, err := w.Write(b)
	must(t, err)
	must(t, w.Finish())
}

// load returns the contents of a file in m.
func load(t testing.TB, m *vfs.Mem, name string) []byte {
	t.Helper()
	f, err := m.Open(name, vfs.Buffered)
	must(t, err)
	size, err := f.Size()
	must(t, err)
	b := make([]byte, size)
	must(t, vfs.ReadFullAt(f, b, 0))
	must(t, f.Close())
	return b
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func equal(t testing.TB, want, got []byte, name string) {
	t.Helper()
	if !bytes.Equal(want, got) {
		t.Fatalf("%s: want %x got %x", name, want, got)
	}
}

// chunks splits b into slices with one-byte length prefixes, which serve as input for a writer.
func chunks(b []byte) (out [][]byte) {
	for len(b) > 0 {
		n := min(int(b[0]), len(b)-1)
		out = append(out, b[1:1+n])
		b = b[1+n:]
	}
	return out
}

// sortedKeys returns the nonempty chunks of b, sorted and without duplicates.
func sortedKeys(b []byte) [][]byte {
	keys := slices.DeleteFunc(chunks(b), func(k []byte) bool { return len(k) == 0 })
	slices.SortFunc(keys, bytes.Compare)
	return slices.CompactFunc(keys, bytes.Equal)
}

// fixtures returns the files in the RocksDB fixtures that have at most limit bytes and whose names
// start or end with suffix.
func fixtures(f *testing.F, suffix string, limit int64) (files [][]byte) {
	archives := testenv.RocksDBArchives(f, "7.8/*")
	for _, name := range archives {
		in, err := os.Open(name)
		must(f, err)
		z, err := zstd.NewReader(in)
		must(f, err)
		for tr := tar.NewReader(z); ; {
			h, err := tr.Next()
			if err == io.EOF {
				break
			}
			must(f, err)
			base := path.Base(h.Name)
			if h.Size > limit || !(strings.HasSuffix(base, suffix) || strings.HasPrefix(base, suffix)) {
				continue
			}
			b, err := io.ReadAll(tr)
			must(f, err)
			files = append(files, b)
		}
		z.Close()
		must(f, in.Close())
	}
	return files
}
