package vfs

import "time"

// RemoveStep is how many bytes RemoveInSteps gives back at once.
const RemoveStep = 2 << 20

// RemoveInSteps removes a file, and gives its space back step by step where nobody else can read it any more. rest is called between
// two steps, with how long the first of them took.
//
// A file system with the option discard tells the device what is free, and a device has nothing else done meanwhile: all that reads and
// writes waits for the whole file where it is removed at once.
func RemoveInSteps(fsys FS, name string, pause func(took time.Duration)) error {
	f, openErr := fsys.OpenReadWrite(name, Buffered)
	err := fsys.Remove(name)
	if openErr != nil {
		return err
	}
	defer func() { _ = f.Close() }() // what is left of it goes with it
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
