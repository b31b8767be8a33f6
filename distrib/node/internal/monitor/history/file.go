package history

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"time"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

const (
	// maxAppendedBytes is the growth after which Save rewrites the file without its old entries.
	maxAppendedBytes = 512 << 10
	// maxFileBytes exceeds the size of any file that Save writes.
	maxFileBytes = 4 << 20
	// maxUnsaved limits the queue while the disk hangs. If the queue is full, Save rewrites the
	// file.
	maxUnsaved = 128
	// retryWait is the pause after a failed write, so that the history does not burden a full disk.
	retryWait = 30 * time.Second
)

// line is an entry of the file. One of its fields is set.
type line struct {
	Sample Sample `json:"sample,omitzero"`
	Event  Event  `json:"event,omitzero"`
}

type file struct {
	path   string
	room   int // the bytes that may be appended before the next rewrite
	failed time.Time
}

func (f *file) read() (lines []line, err error) {
	in, err := os.Open(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	scanner := bufio.NewScanner(io.LimitReader(in, maxFileBytes))
	for scanner.Scan() {
		var l line
		if json.Unmarshal(scanner.Bytes(), &l) == nil && l.Sample.Millis >= 0 {
			lines = append(lines, l)
		}
	}
	return lines, errors.Join(scanner.Err(), in.Close())
}

// Save writes the new entries to the file. After an error it does nothing for a while, and then
// writes the whole history.
func (r *Recorder) Save() error {
	f := &r.file
	if time.Since(f.failed) < retryWait {
		return nil
	}
	lines, whole := r.takeUnsaved(f.room <= 0)
	if len(lines) == 0 {
		return nil
	}
	var text bytes.Buffer
	for _, l := range lines {
		_ = json.NewEncoder(&text).Encode(l) // a line has only strings and integers
	}
	write := f.append
	if whole {
		write = f.replace
	}
	err := write(text.Bytes())
	if err != nil {
		f.room, f.failed = 0, time.Now()
	}
	return err
}

// takeUnsaved empties the queue, and returns either its entries or the whole history.
func (r *Recorder) takeUnsaved(wantWhole bool) (lines []line, whole bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	queued := r.unsaved
	r.unsaved = nil
	if !wantWhole && len(queued) < maxUnsaved {
		return queued, false
	}
	for _, e := range r.events {
		lines = append(lines, line{Event: e})
	}
	for _, s := range r.samples {
		lines = append(lines, line{Sample: s})
	}
	return lines, true
}

func (f *file) append(text []byte) error {
	out, err := os.OpenFile(f.path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	f.room -= len(text)
	_, err = out.Write(text)
	return errors.Join(err, out.Close())
}

func (f *file) replace(text []byte) error {
	f.room = maxAppendedBytes
	return vfs.WriteFileAtomic(f.path, text)
}
