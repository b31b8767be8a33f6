package cli

import (
	"context"
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// pollMillis is how long a blocked read may take to notice the end of its context.
const pollMillis = 100

// Interruptible returns a reader of f that fails with ctx.Err() once ctx is done, even if f has no
// input. A plain read from a terminal cannot be cancelled. The reader starts no goroutine, so any
// later input is left for the next reader of f. It is not safe for concurrent use.
func Interruptible(ctx context.Context, f *os.File) io.Reader {
	// A terminal reports the end of the input only once. MultiReader remembers it.
	return io.MultiReader(&interruptible{ctx, f})
}

type interruptible struct {
	ctx  context.Context
	file *os.File
}

func (r *interruptible) Read(b []byte) (int, error) {
	fds := []unix.PollFd{{Fd: int32(r.file.Fd()), Events: unix.POLLIN}}
	for r.ctx.Err() == nil {
		ready, err := unix.Poll(fds, pollMillis)
		if err != nil && !errors.Is(err, unix.EINTR) {
			return 0, err
		}
		if ready > 0 && r.ctx.Err() == nil {
			return r.file.Read(b)
		}
	}
	return 0, r.ctx.Err()
}
