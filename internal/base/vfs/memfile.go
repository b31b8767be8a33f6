package vfs

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"slices"
	"syscall"
)

const pageSize = 4096

// page is one page of a file, without its trailing zeros, so that preallocated space and padding
// take no memory. A nil page is a hole. A page is immutable once stored in a memData, so the copies
// made by Crash can share it. The exception is a volatile file.
type page []byte

// newPage returns a page with a copy of content.
func newPage(content []byte) page {
	n := len(content)
	for n >= 8 && binary.LittleEndian.Uint64(content[n-8:]) == 0 {
		n -= 8
	}
	return append(page{}, content[:n]...)
}

// cut returns p with zeros from offset n on.
func (p page) cut(n int64) page { return p[:min(int64(len(p)), n)] }

// maxVersions limits the number of earlier versions that are kept of one page.
const maxVersions = 4

// maxSizes limits the number of earlier sizes that are kept of one file.
const maxSizes = 32

// memData holds a file's contents and the earlier states to which a crash may revert them.
type memData struct {
	pages []page // covers size bytes; a nil page is a hole
	size  int64
	// history holds the earlier versions of each page that was written since the last sync, oldest
	// first. The first version is the durable one.
	history map[int][]page
	// sizes lists the sizes that the file has had since the last sync, starting with the durable
	// one. It is empty if the size has not changed.
	sizes []int64
	// volatile turns off history and sizes.
	volatile bool
}

// allocated returns the total size of the written and preallocated pages.
func (d *memData) allocated() int64 {
	var n int64
	for _, p := range d.pages {
		if p != nil {
			n += pageSize
		}
	}
	return n
}

// set replaces page i and returns the change in allocated bytes.
func (d *memData) set(i int, p page) int64 {
	d.extend(i + 1)
	old := d.pages[i]
	if !d.volatile {
		d.recordHistory(i, old)
	}
	d.pages[i] = p
	switch {
	case old == nil && p != nil:
		return pageSize
	case old != nil && p == nil:
		return -pageSize
	}
	return 0
}

func (d *memData) recordHistory(i int, old page) {
	if d.history == nil {
		d.history = map[int][]page{}
	}
	versions := d.history[i]
	if len(versions) == maxVersions {
		versions = slices.Delete(versions, 1, 2)
	}
	d.history[i] = append(versions, old)
}

func (d *memData) resize(size int64) {
	if size != d.size && !d.volatile {
		d.recordSize(size)
	}
	d.size = size
	d.extend(pagesFor(size))
}

func (d *memData) recordSize(size int64) {
	if len(d.sizes) == 0 {
		d.sizes = append(d.sizes, d.size)
	}
	if len(d.sizes) == maxSizes { // drop every other size, but keep the durable one
		kept := d.sizes[:1]
		for i := 2; i < len(d.sizes); i += 2 {
			kept = append(kept, d.sizes[i])
		}
		d.sizes = kept
	}
	d.sizes = append(d.sizes, size)
}

// extend appends holes until there are at least n pages.
func (d *memData) extend(n int) {
	if more := n - len(d.pages); more > 0 {
		d.pages = append(d.pages, make([]page, more)...)
	}
}

func pagesFor(size int64) int { return int(roundUp(size, pageSize) / pageSize) }

// write stores p at off, allocating at most free bytes of new pages. It returns the number of bytes
// written and the number allocated.
func (d *memData) write(p []byte, off, free int64) (n int, allocated int64) {
	for n < len(p) {
		at := off + int64(n)
		i, in := int(at/pageSize), int(at%pageSize)
		if d.volatile && i < len(d.pages) && len(d.pages[i]) > 0 { // no copy shares the page
			d.pages[i] = append(d.pages[i], make([]byte, pageSize-len(d.pages[i]))...)
			n += copy(d.pages[i][in:], p[n:])
			continue
		}
		var fresh [pageSize]byte
		if i < len(d.pages) && d.pages[i] != nil {
			copy(fresh[:], d.pages[i])
		} else if allocated+pageSize > free {
			break
		}
		n += copy(fresh[in:], p[n:])
		allocated += d.set(i, newPage(fresh[:]))
	}
	if n > 0 {
		d.resize(max(d.size, off+int64(n)))
	}
	return n, allocated
}

func (d *memData) read(p []byte, off int64) int {
	if off >= d.size {
		return 0
	}
	p = p[:min(int64(len(p)), d.size-off)]
	for n := 0; n < len(p); {
		at := off + int64(n)
		i, in := int(at/pageSize), int(at%pageSize)
		to := p[n:min(len(p), n+pageSize-in)]
		from := d.pages[i]
		clear(to[copy(to, from[min(in, len(from)):]):])
		n += len(to)
	}
	return len(p)
}

// truncate sets the size and returns the change in allocated bytes.
func (d *memData) truncate(size int64) (delta int64) {
	for i := len(d.pages) - 1; int64(i)*pageSize >= size && i >= 0; i-- {
		if d.pages[i] != nil {
			delta += d.set(i, nil)
		}
	}
	d.pages = d.pages[:min(len(d.pages), pagesFor(size))]
	if in := size % pageSize; in != 0 && size < d.size {
		if i := int(size / pageSize); i < len(d.pages) && d.pages[i] != nil {
			d.set(i, d.pages[i].cut(in))
		}
	}
	d.resize(size)
	return delta
}

// preallocate allocates the holes in [0, size) and extends the file to size. It stops and returns
// false if that takes more than free bytes.
func (d *memData) preallocate(size, free int64) (allocated int64, ok bool) {
	for i := 0; int64(i)*pageSize < size; i++ {
		if i < len(d.pages) && d.pages[i] != nil {
			continue
		}
		if allocated+pageSize > free {
			return allocated, false
		}
		allocated += d.set(i, page{})
	}
	d.resize(max(d.size, size))
	return allocated, true
}

// punch turns pages [first, end) into holes and returns the change in allocated bytes.
func (d *memData) punch(first, end int) (delta int64) {
	for i := first; i < min(end, len(d.pages)); i++ {
		if d.pages[i] != nil {
			delta += d.set(i, nil)
		}
	}
	return delta
}

// sync makes the current contents durable by discarding the history.
func (d *memData) sync() { d.history, d.sizes = nil, nil }

// crash returns the contents after a crash. For the size and for each unsynced page, survive
// decides whether the latest version is kept. If not, rng picks an earlier version, or the durable
// version is used if rng is nil.
func (d *memData) crash(survive func() bool, rng *rand.Rand) memData {
	size := d.size
	if len(d.sizes) > 0 && !survive() {
		size = d.sizes[0]
		if rng != nil {
			size = d.sizes[rng.IntN(len(d.sizes))]
		}
	}
	after := memData{size: size, pages: make([]page, pagesFor(size))}
	copy(after.pages, d.pages)
	dirty := make([]int, 0, len(d.history))
	for i := range d.history {
		dirty = append(dirty, i)
	}
	slices.Sort(dirty) // a fixed order makes the result reproducible from the seed
	for _, i := range dirty {
		// If the truncation of a page was lost, the page must revert to an earlier version.
		if i >= len(after.pages) || (i < len(d.pages) && survive()) {
			continue
		}
		after.pages[i] = d.history[i][0]
		if rng != nil {
			after.pages[i] = d.history[i][rng.IntN(len(d.history[i]))]
		}
	}
	if in := size % pageSize; in != 0 {
		last := len(after.pages) - 1
		after.pages[last] = after.pages[last].cut(in)
	}
	return after
}

// memFile is an open file of a Mem. mem.mu guards the node and the closed flag.
type memFile struct {
	mem       *Mem
	node      *memNode
	name      string
	alignment int
	direct    bool
	writable  bool
	closed    bool
}

func (f *memFile) Name() string   { return f.name }
func (f *memFile) Direct() bool   { return f.direct }
func (f *memFile) Alignment() int { return f.alignment }

func (f *memFile) Size() (int64, error) {
	f.mem.mu.RLock()
	defer f.mem.mu.RUnlock()
	return f.node.data.size, f.check("stat", false)
}

// check returns an error if the file is closed, or if write is set and the file is read-only.
func (f *memFile) check(op string, write bool) error {
	if f.closed {
		return pathError(op, f.name, fs.ErrClosed)
	}
	if write && !f.writable {
		return pathError(op, f.name, fmt.Errorf("file is open read-only: %w", syscall.EBADF))
	}
	return nil
}

// checkTransfer is like check, but also validates the offset and the direct I/O alignment.
func (f *memFile) checkTransfer(op string, write bool, p []byte, off int64) error {
	if err := f.check(op, write); err != nil {
		return err
	}
	if off < 0 {
		return pathError(op, f.name, fmt.Errorf("negative offset %d: %w", off, fs.ErrInvalid))
	}
	if f.direct && f.mem.strict && len(p) > 0 && !isAligned(f.alignment, p, off) {
		return pathError(op, f.name, fmt.Errorf("direct I/O of %d bytes at offset %d with buffer address %#x is not aligned to %d: %w",
			len(p), off, addressOf(p), f.alignment, syscall.EINVAL))
	}
	return nil
}

func (f *memFile) ReadAt(p []byte, off int64) (int, error) {
	f.mem.mu.RLock()
	defer f.mem.mu.RUnlock()
	if err := f.checkTransfer("read", false, p, off); err != nil {
		return 0, err
	}
	n := f.node.data.read(p, off)
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

func (f *memFile) WriteAt(p []byte, off int64) (int, error) {
	f.mem.mu.Lock()
	defer f.mem.mu.Unlock()
	if err := f.checkTransfer("write", true, p, off); err != nil {
		return 0, err
	}
	n, allocated := f.node.data.write(p, off, f.mem.freeBytes())
	f.mem.used += allocated
	if n < len(p) {
		return n, pathError("write", f.name, fmt.Errorf("wrote %d of %d bytes: %w", n, len(p), ErrNoSpace))
	}
	return n, nil
}

func (f *memFile) Truncate(size int64) error {
	f.mem.mu.Lock()
	defer f.mem.mu.Unlock()
	if err := f.check("truncate", true); err != nil {
		return err
	}
	if size < 0 {
		return pathError("truncate", f.name, fmt.Errorf("negative size %d: %w", size, fs.ErrInvalid))
	}
	f.mem.used += f.node.data.truncate(size)
	return nil
}

func (f *memFile) Preallocate(size int64) error {
	f.mem.mu.Lock()
	defer f.mem.mu.Unlock()
	if err := f.check("preallocate", true); err != nil {
		return err
	}
	allocated, ok := f.node.data.preallocate(size, f.mem.freeBytes())
	f.mem.used += allocated
	if !ok {
		return pathError("preallocate", f.name, fmt.Errorf("cannot reserve %d bytes: %w", size, ErrNoSpace))
	}
	return nil
}

func (f *memFile) PunchHole(off, n int64) error {
	f.mem.mu.Lock()
	defer f.mem.mu.Unlock()
	if err := f.check("punch hole", true); err != nil {
		return err
	}
	switch {
	case !validHole(off, n):
		return pathError("punch hole", f.name, errBadHole)
	case !f.mem.holePunching:
		return pathError("punch hole", f.name, errors.ErrUnsupported)
	}
	f.mem.used += f.node.data.punch(int(off/pageSize), int((off+n)/pageSize))
	return nil
}

func (f *memFile) IsLastReference() bool {
	f.mem.mu.Lock()
	defer f.mem.mu.Unlock()
	return f.node.links == 0 && f.node.opens == 1
}

func (f *memFile) Sync() error {
	f.mem.callHook("sync", f.name)
	if err := f.sync(); err != nil {
		return err
	}
	f.mem.callHook("synced", f.name)
	return nil
}

func (f *memFile) sync() error {
	f.mem.mu.Lock()
	defer f.mem.mu.Unlock()
	if err := f.check("sync", false); err != nil {
		return err
	}
	f.node.data.sync()
	return nil
}

func (f *memFile) Close() error {
	f.mem.mu.Lock()
	defer f.mem.mu.Unlock()
	if err := f.check("close", false); err != nil {
		return err
	}
	f.closed = true
	f.node.opens--
	f.mem.freeIfUnused(f.node)
	return nil
}
