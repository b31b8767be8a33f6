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
	Batcher[string, string]
	tasks, timers []func()
	batches       map[string]int    // by key
	finish        map[string]func() // ends a batch, which is named by its key and its number
	log           []string
}

func newScript() *script {
	s := &script{batches: map[string]int{}, finish: map[string]func(){}}
	s.Go = func(f func()) { s.tasks = append(s.tasks, f) }
	s.AfterFunc = func(_ time.Duration, f func()) func() bool {
		s.timers = append(s.timers, f)
		return func() bool { return false } // a stopped timer may fire anyway
	}
	s.Run = func(ctx context.Context, key string, done func(string, error)) func(error) {
		s.batches[key]++
		name := fmt.Sprint(key, s.batches[key])
		s.log, s.finish[name] = append(s.log, "run "+name), func() { done(name, ctx.Err()) }
		return func(error) { s.log = append(s.log, "cancel "+name) }
	}
	return s
}

func (s *script) start(key, request string) (cancel func()) {
	c := s.Start(key, func(result string, err error) {
		if errors.Is(err, context.DeadlineExceeded) {
			result, err = "canceled", nil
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
	require.Equal(t, "run k1", s.events())
	s.start("k", "b")
	s.start("k", "c")
	s.start("other", "x")
	require.Equal(t, "run other1", s.events())
	s.finish["k1"]()
	require.Equal(t, "run k2; a=k1", s.events())

	s.start("k", "d")
	for _, fire := range s.timers {
		fire()
	}
	require.Equal(t, "run k3", s.events(), "a stuck batch delays the next one only until its timer fires")
	for _, batch := range []string{"k3", "k2", "other1"} {
		s.finish[batch]()
	}
	require.Equal(t, "d=k3; b=k2; c=k2; x=other1", s.events())
	require.Empty(t, s.queues)
}

func TestCancellation(t *testing.T) {
	s := newScript()
	cancelA, cancelB, _ := s.start("k", "a"), s.start("k", "b"), s.start("k", "c")
	cancelA()
	require.Equal(t, "a=canceled; run k1", s.events())
	cancelB()
	cancelB()
	cancelD := s.start("k", "d")
	s.finish["k1"]()
	require.Equal(t, "b=canceled; run k2; c=k1", s.events(), "the batch must outlive its first caller")

	s.start("k", "e")()
	cancelD()
	s.finish["k2"]()
	require.Equal(t, "e=canceled; cancel k2; d=canceled", s.events(), "a batch without callers must not run")
	require.Empty(t, s.queues)
}
