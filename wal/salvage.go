package wal

import (
	"errors"
	"io"

	"github.com/cambiumdb/cambium/internal/base/zstd"
)

// NextIntact is like Next, but skips over damage instead of reporting it. skipped is true if
// anything other than zeros or stale records preceded the result. skipped is also valid if err is
// io.EOF, which is the only error apart from a failed read or an unsupported feature.
//
// Bytes inside a damaged record can look like records. The caller must not mix calls to Next and
// NextIntact.
func (r *Reader) NextIntact() (rec []byte, skipped bool, err error) {
	for {
		rec, err := r.rec.Next()
		if err == nil {
			// Damage may have destroyed the record that announces compression.
			if r.rec.Compressed() || zstd.HasMagic(rec) {
				if r.plain, err = zstd.DecompressFrames(r.plain[:0], rec, MaxRecord); err == nil {
					rec = r.plain
				} else if r.rec.Compressed() {
					skipped = true
					continue
				}
			}
			r.end = r.rec.End()
			return rec, skipped, nil
		}
		var torn *TornError
		if err != io.EOF && !errors.As(err, &torn) {
			return nil, skipped, err
		}
		found, err := r.rec.Resync()
		skipped = skipped || torn != nil || found
		if err != nil {
			return nil, skipped, err
		}
		if !found {
			return nil, skipped, io.EOF
		}
	}
}
