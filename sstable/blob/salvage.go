package blob

import (
	"path"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// Salvage is like Reader.Get, but reads only the record, so the header and the footer of f may be
// damaged. It does not close f.
func Salvage(f vfs.File, key []byte, x Index) ([]byte, error) {
	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	r := &Reader{file: f, name: path.Base(f.Name()), opts: ReaderOptions{FileNum: x.File}, size: size, compression: x.Compression}
	return r.Get(key, x)
}

// Info returns the totals of the file according to its footer. Count is 0 if there is no footer.
func (r *Reader) Info() Info {
	return Info{Count: r.count, Bytes: uint64(r.End() - HeaderLen), Size: uint64(r.size)}
}
