package hotkey

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// script runs a Batcher on the test's goroutine, and logs its batches and results.
type script struct {
	Batcher[string, string, string]
	tasks, timers []func()
	finish        map[string]func() // ends the batch with these requests
	log           []string
}

func newScript() *script {
	s := &script{finish: map[string]func(){}}
	s.Go = func(f func()) { s.tasks = append(s.tasks, f) }
	s.AfterFunc = func(_ time.Duration, f func()) func() bool {
		s.timers = append(s.timers, f)
		return func() bool { return false } // a stopped timer may fire anyway
	}
	s.Run = func(ctx context.Context, _ string, requests []string, done func(string, error)) func(error) {
		name := strings.Join(requests, "")
		s.log, s.finish[name] = append(s.log, "run "+name), func() { done(name, ctx.Err()) }
		return func(error) { s.log = append(s.log, "cancel "+name) }
	}
	return s
}

func (s *script) start(key, request string) (cancel func()) {
	c := s.Start(key, request, func(result string, err error) {
		if e := (*CanceledError)(nil); errors.As(err, &e) {
			result, err = fmt.Sprint("canceled,started=", e.Started), nil
		}
		s.log = append(s.log, fmt.Sprintf("%s=%s", request, result))
		if err != nil {
			s.log = append(s.log, err.Error())
		}
	})
	return func() { c(context.DeadlineExceeded) }
}

// events runs the background tasks, and returns the log since the last call.
func (s *script) events() string {
	for ; len(s.tasks) > 0; s.tasks = s.tasks[1:] {
		s.tasks[0]()
	}
	defer func() { s.log = nil }()
	return strings.Join(s.log, "; ")
}

func TestRequestsNeverJoinAStartedBatch(t *testing.T) {
	s := newScript()
	s.start("k", "a")
	require.Equal(t, "run a", s.events())
	s.start("k", "b")
	s.start("k", "c")
	s.start("other", "x")
	require.Equal(t, "run x", s.events())
	s.finish["a"]()
	require.Equal(t, "run bc; a=a", s.events())

	s.start("k", "d")
	for _, fire := range s.timers {
		fire()
	}
	require.Equal(t, "run d", s.events(), "a stuck batch delays the next one only until its timer fires")
	for _, batch := range []string{"d", "bc", "x"} {
		s.finish[batch]()
	}
	require.Equal(t, "d=d; b=bc; c=bc; x=x", s.events())
	require.Empty(t, s.queues)
}

func TestCancellation(t *testing.T) {
	s := newScript()
	cancelA, cancelB, _ := s.start("k", "a"), s.start("k", "b"), s.start("k", "c")
	cancelA()
	require.Equal(t, "a=canceled,started=false; run bc", s.events())
	cancelB()
	cancelB()
	cancelD := s.start("k", "d")
	s.finish["bc"]()
	require.Equal(t, "b=canceled,started=true; run d; c=bc", s.events(), "the batch must outlive its first caller")

	s.start("k", "e")()
	cancelD()
	s.finish["d"]()
	require.Equal(t, "e=canceled,started=false; cancel d; d=canceled,started=true", s.events())
	require.Empty(t, s.queues)
}
