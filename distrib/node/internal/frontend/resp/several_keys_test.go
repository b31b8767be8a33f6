package resp

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
)

func (s *mapService) CanTransact() bool { return true }

func (s *mapService) Transact(_ context.Context, q *service.Transaction) (distrib.Timestamp, error) {
	time.Sleep(s.begin())
	s.mu.Lock()
	defer s.mu.Unlock()
	s.active--
	current, bytes := make([]*api.GetResponse, len(q.Keys)), 0
	for i, key := range q.Keys {
		current[i] = s.records[location{q.Namespace, string(key)}]
		bytes += current[i].SizeVT()
	}
	if !q.Reserve(bytes) {
		return 0, &core.WithheldError{Bytes: bytes}
	}
	writes, err := q.Decide(current)
	if err != nil {
		return 0, err
	}
	for _, w := range writes {
		v, version := &api.Sibling{Value: w.Value.Data, Type: api.ValueType(w.Value.Type), Deleted: w.Value.Deleted}, current[w.Key].GetVersion()+1
		s.records[location{q.Namespace, string(q.Keys[w.Key])}] = &api.GetResponse{
			Siblings: []*api.Sibling{v}, Version: version, Context: fmt.Append(nil, version),
		}
	}
	return distrib.Timestamp(len(writes)), nil
}

// faultyTransactor fails its first transactions with the given errors. A nil error stands for a
// transaction that runs until its deadline.
type faultyTransactor struct {
	*mapService
	errs     []error
	attempts int
}

func (s *faultyTransactor) Transact(ctx context.Context, q *service.Transaction) (distrib.Timestamp, error) {
	s.attempts++
	switch {
	case s.attempts > len(s.errs):
		return s.mapService.Transact(ctx, q)
	case s.errs[s.attempts-1] == nil:
		<-ctx.Done()
		return 0, statusOf(&api.Failure{Outcome: api.Failure_FAILED, Reason: api.ReasonTimeout})
	}
	return 0, s.errs[s.attempts-1]
}

func TestOutcomeOfTransaction(t *testing.T) {
	diskFull := errors.Join(statusOf(unavailable), core.ErrDiskFull)
	tooLarge := statusOf(&api.Failure{Outcome: api.Failure_FAILED, Reason: api.ReasonTooLarge})
	for _, c := range []struct {
		command             string
		errs                []error
		want                string
		attempts, fallbacks int
	}{
		{"RENAME a b", []error{statusOf(unavailable), statusOf(overloaded)}, `^\+OK`, 3, 0},
		{"RENAME a b", []error{&core.WithheldError{Bytes: 20 << 20}}, `^\+OK`, 2, 0},
		{"RENAME a b", []error{statusOf(timedOut)}, "^-UNKNOWN", 1, 0},
		{"RENAME a b", []error{statusOf(unavailable), nil}, "^-TRYAGAIN", 2, 0},
		{"RENAME a b", []error{tooLarge}, "^-OOM .*16 MiB", 1, 0},
		{"RENAME a b", []error{diskFull}, "^-TRYAGAIN", 1, 0},
		{"MSET a 1 b 2", []error{diskFull}, "^-TRYAGAIN", 1, 0},
		{"MSET a 1 b 2", []error{tooLarge}, `^\+OK`, 1, 1},
		{"DEL a b", []error{diskFull}, "^:1", 1, 1},
		{"DEL a b", []error{errors.Join(statusOf(timedOut), core.ErrDiskFull)}, "^-UNKNOWN", 1, 0},
		{"DEL a a", nil, "^:1", 0, 0},
	} {
		s, fallbacks := &faultyTransactor{mapService: newMapService(), errs: c.errs}, 0
		withOptions(t, Options{Service: s, Transactor: s, OnFallback: func() { fallbacks++ }}, func(client *pipeClient) {
			client.do("SET a 1\n")
			began := time.Now()
			require.Regexp(client, c.want, client.do(c.command+"\n"), c.command)
			require.LessOrEqual(client, time.Since(began), commandTimeout, "in virtual time")
		})
		require.Equal(t, []int{c.attempts, c.fallbacks}, []int{s.attempts, fallbacks}, "%s after %v", c.command, c.errs)
	}
}

func TestDeleteOfAbsentKeysWritesNothing(t *testing.T) {
	s := newMapService()
	withOptions(t, Options{Service: s, Transactor: s}, func(c *pipeClient) { require.Equal(c, ":0\r\n", c.do("DEL a b\n")) })
	require.Empty(t, s.records)
}

// oldCluster has a version without transactions.
type oldCluster struct{ *mapService }

func (oldCluster) CanTransact() bool { return false }

func TestSeveralKeysBeforeFinalize(t *testing.T) {
	s := newMapService()
	withOptions(t, Options{Service: s, Transactor: oldCluster{s}}, func(c *pipeClient) {
		const refused = "^-CROSSSLOT .*kvctl cluster finalize-upgrade"
		for _, step := range [][2]string{
			{"MSET a 1 b 2", `^\+OK`}, {"EXISTS a b c", "^:2"}, {"RENAME a a", `^\+OK`}, {"RENAME a b", refused}, {"MSETNX c 1 d 2", refused},
			{"EVAL return 2 a b", refused}, {"WATCH a b", refused}, {"UNWATCH", `^\+OK`},
			{"MULTI", `^\+OK`}, {"DEL a", "QUEUED"}, {"DEL b", refused}, {"DEL a", refused}, {"EXEC", "^-EXECABORT .*finalize-upgrade"},
			{"WATCH a", `^\+OK`}, {"MULTI", `^\+OK`}, {"DEL b", refused}, {"EXEC", "^-EXECABORT"}, {"DEL a b", "^:2"},
		} {
			require.Regexp(c, step[1], c.do(step[0]+"\n"), step[0])
		}
	})
}

func TestTransactionObeysFlush(t *testing.T) {
	s := &faultyTransactor{mapService: newMapService()}
	flushes := &FlushTable{}
	withOptions(t, Options{Service: s, Transactor: s, Flushes: flushes}, func(c *pipeClient) {
		announce := func(q Announcement) latestUpdate {
			q.Namespaces = []string{""}
			latest, err := flushes.apply(c.Context(), q)
			require.NoError(c, err)
			return latest
		}
		require.Equal(c, "+OK\r\n", c.do("MSET a 1 b 2\n"))
		require.Equal(c, ":1\r\n", c.do("COPY a c\n"))
		require.Equal(c, latestUpdate{timestamp: 2}, announce(Announcement{ID: 1}))
		require.Contains(c, c.do("RENAME a b\n"), "a flush of the database is waiting")
		require.Contains(c, c.do("MSET a 1 b 2\n"), "a flush of the database is waiting")
		announce(Announcement{ID: 1, Cutoff: 5})
		require.Contains(c, c.do("RENAME a b\n"), "no such key")
		announce(Announcement{ID: 1, Ended: true})
		require.Equal(c, ":0\r\n", c.do("EXISTS a b\n"), "the transaction has deleted the old values")

		s.attempts, s.errs = 0, []error{statusOf(timedOut)}
		require.True(c, strings.HasPrefix(c.do("RENAME c d\n"), "-UNKNOWN"))
		require.NotZero(c, announce(Announcement{ID: 2}).inDoubtAt)
	})
}

func TestFailedTransactionKeepsNoKeys(t *testing.T) {
	s := newMapService()
	c := &conn{server: &Server{opts: Options{Transactor: s}}, transaction: &transaction{failed: true}}
	c.enqueue(operation{keys: [][]byte{[]byte("a")}})
	require.Empty(t, c.transaction.keys, "no memory is reserved for them")
}

func TestLargeWritesRunOnce(t *testing.T) {
	large := strings.Repeat("x", 3<<20)
	for commands, replies := range map[string][]string{
		encode("MSET", "a", large, "b", large):                    {"+OK"},
		"MULTI\n" + encode("SET", "a", large) + "SET b 1\nEXEC\n": {"+OK", "+QUEUED", "+QUEUED", "*2", "+OK", "+OK"},
	} {
		s := &faultyTransactor{mapService: newMapService()}
		withOptions(t, Options{Service: s, Transactor: s}, func(c *pipeClient) { c.expectLines(commands, replies...) })
		require.Equal(t, 1, s.attempts)
	}
}

// lateRefusal refuses each transaction as too large after 2 s, and answers no get.
type lateRefusal struct{ *mapService }

func (lateRefusal) Transact(context.Context, *service.Transaction) (distrib.Timestamp, error) {
	time.Sleep(2 * time.Second)
	return 0, statusOf(&api.Failure{Outcome: api.Failure_FAILED, Reason: api.ReasonTooLarge})
}

func (lateRefusal) Get(ctx context.Context, _ *api.GetRequest) (*api.GetResponse, error) {
	<-ctx.Done()
	return nil, statusOf(unavailable)
}

// slowRefusal fails each transaction with err, when little of commandTimeout remains.
type slowRefusal struct {
	*mapService
	err error
}

func (s slowRefusal) Transact(context.Context, *service.Transaction) (distrib.Timestamp, error) {
	time.Sleep(commandTimeout - minSwapTime/2)
	return 0, s.err
}

func TestLateFallback(t *testing.T) {
	tooLarge := statusOf(&api.Failure{Outcome: api.Failure_FAILED, Reason: api.ReasonTooLarge})
	large := strings.Repeat("x", 5<<20)
	for _, c := range []struct {
		command, want string
		err           error
	}{
		{"MSET a 1 b 2\n", "-" + string(errContended), tooLarge},
		{encode("MSET", "a", large, "b", large, "c", large, "d", large), "+OK", tooLarge},
		{"DEL a b\n", ":1", errors.Join(statusOf(unavailable), core.ErrDiskFull)},
	} {
		s := slowRefusal{newMapService(), c.err}
		withOptions(t, Options{Service: s, Transactor: s}, func(client *pipeClient) {
			client.do("SET a 1\n")
			client.expectLines(c.command, c.want)
		})
	}
}

func TestFallbackKeepsDeadline(t *testing.T) {
	s := lateRefusal{newMapService()}
	withOptions(t, Options{Service: s, Transactor: s}, func(c *pipeClient) {
		began := time.Now()
		require.Regexp(c, "^-TRYAGAIN", c.do("MGET a b\n"))
		require.LessOrEqual(c, time.Since(began), commandTimeout, "in virtual time")
	})
}
