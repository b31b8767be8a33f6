package proc

import (
	"fmt"
	"io"
	"os"
	"strings"
)

// Field returns the value of the first word of the form key=value in line, or "" if there is none.
func Field(line, key string) string {
	for word := range strings.FieldsSeq(line) {
		if value, ok := strings.CutPrefix(word, key+"="); ok {
			return value
		}
	}
	return ""
}

// LogTail returns the last lines of the server's log, indented for use in an error message. If the
// log ends with the crash of a Go program, LogTail returns the start of the crash report instead of
// the last goroutine stacks. If the log cannot be read, it returns the text of that error.
func (s *Server) LogTail() string {
	const lines, bytes = 8, 1 << 20
	f, err := os.Open(s.log)
	if err != nil {
		return err.Error()
	}
	defer f.Close()
	_, _ = f.Seek(-bytes, io.SeekEnd) // fails on a shorter file, which is then read from the start
	b, err := io.ReadAll(f)
	if err != nil {
		return err.Error()
	}
	all := strings.Split(strings.TrimSpace(string(b)), "\n")
	from := max(0, len(all)-lines)
	// Search back only to the last regular log line. A crash before it is from an earlier process.
	for i := len(all) - 1; i >= 0 && !strings.HasPrefix(all[i], "time="); i-- {
		if strings.HasPrefix(all[i], "panic: ") || strings.HasPrefix(all[i], "fatal error: ") {
			from = i
		}
	}
	return "  " + strings.Join(all[from:min(from+3*lines, len(all))], "\n  ")
}

func (s *Server) withLog(err error) error {
	return fmt.Errorf("%w; last lines of %s:\n%s", err, s.log, s.LogTail())
}
