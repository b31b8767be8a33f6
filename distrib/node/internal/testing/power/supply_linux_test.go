package power

import (
	"io"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// phase is an activity of a host during which the power can fail.
type phase string

const (
	creation   phase = "creation" // any start, until one has succeeded
	recovery   phase = "recovery" // any later start
	flush      phase = "flush"
	compaction phase = "compaction"
	// afterFlush follows a flush, whose WAL is gone and whose files must be durable by now.
	afterFlush phase = "after-flush"
)

// supply is the power supply of all drives during one round.
type supply struct {
	onCut func() // runs before any drive answers another command

	mu       sync.Mutex
	off      bool
	target   phase
	barriers int // the number of barriers in the target phase until the cut
}

// aim cuts the power during the nth barrier that a host issues in phase p.
func (s *supply) aim(p phase, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.target = p
	s.barriers = n
}

// answer returns the state of the power for a command of the host whose activity is a.
func (s *supply) answer(a *activity, command byte) byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.off && command == barrierCommand && a.isIn(s.target) {
		s.barriers--
		if s.barriers == 0 {
			s.off = true
			s.onCut()
		}
	}
	if s.off {
		return powerOff
	}
	return powerOn
}

// cut cuts the power now, unless a barrier has done so.
func (s *supply) cut() (alreadyOff bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.off {
		return true
	}
	s.off = true
	s.onCut()
	return false
}

var jobMessage = regexp.MustCompile(`msg=(flushing|flushed|compacting|compacted) (?:.*plan=("[^"]*"))?`)

// activity follows the background work of an engine in its debug log.
type activity struct {
	log         *os.File
	partialLine string
	flushPhase  phase           // flush or afterFlush, once a flush has begun
	compactions map[string]bool // the running plans
}

func followLog(t *testing.T, path string) *activity {
	log, err := os.Open(path)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, log.Close()) })
	_, err = log.Seek(0, io.SeekEnd)
	require.NoError(t, err)
	return &activity{log: log, compactions: map[string]bool{}}
}

func (a *activity) isIn(p phase) bool {
	a.update()
	switch p {
	case flush, afterFlush:
		return a.flushPhase == p
	case compaction:
		return len(a.compactions) > 0
	}
	return p == creation || p == recovery
}

func (a *activity) update() {
	text := a.partialLine + string(must(io.ReadAll(a.log)))
	end := strings.LastIndexByte(text, '\n') + 1
	a.partialLine = text[end:]
	for _, match := range jobMessage.FindAllStringSubmatch(text[:end], -1) {
		switch match[1] {
		case "flushing":
			a.flushPhase = flush
		case "flushed":
			a.flushPhase = afterFlush
		case "compacting":
			a.compactions[match[2]] = true
		case "compacted":
			delete(a.compactions, match[2])
		}
	}
}
