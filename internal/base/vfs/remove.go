package vfs

import "time"

// RemoveStep is the number of bytes that RemoveInSteps frees in one step.
const RemoveStep = 2 << 20

// RemoveInSteps removes a file and frees its space gradually by truncating it. After each
// truncation it calls pause with the time that the truncation took. If the file has other hard
// links or open handles, RemoveInSteps only removes the name.
//
// A file system mounted with the discard option sends freed blocks to the disk, which may serve no
// other requests in the meantime. Freeing a large file at once would stall all reads and writes.
func RemoveInSteps(fsys FS, name string, pause func(took time.Duration)) error {
	f, openErr := fsys.OpenReadWrite(name, Buffered)
	err := fsys.Remove(name)
	if openErr != nil {
		return err
	}
	defer func() { _ = f.Close() }() // frees the rest of the file
	size, sizeErr := f.Size()
	if err != nil || sizeErr != nil || size <= RemoveStep || !f.IsLastReference() {
		return err
	}
	for size -= RemoveStep; size > 0; size -= RemoveStep {
		start := time.Now()
		if f.Truncate(size) != nil {
			break
		}
		pause(time.Since(start))
	}
	return nil
}
