package resp

import (
	"bufio"
	"context"
	"io"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/flow/retry"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// scriptedService has the same value for all keys. Its writes end with the given failures in turn,
// and then succeed.
type scriptedService struct {
	api.UnimplementedKVServer
	value    []byte
	getDelay time.Duration
	failures []*api.Failure
	swaps    []*api.CompareAndSwapRequest
}

func statusOf(f *api.Failure) error {
	s, _ := status.New(codes.Unavailable, "").WithDetails(f)
	return s.Err()
}

func (s *scriptedService) Get(context.Context, *api.GetRequest) (*api.GetResponse, error) {
	time.Sleep(s.getDelay)
	return &api.GetResponse{Siblings: []*api.Sibling{{Value: s.value}}}, nil
}

func (s *scriptedService) Put(_ context.Context, q *api.PutRequest) (*api.PutResponse, error) {
	if string(q.Key) == "unavailable" {
		time.Sleep(time.Millisecond) // the other keys go first
		return nil, statusOf(unavailable)
	}
	return &api.PutResponse{}, nil
}

func (s *scriptedService) Scan(*api.ScanRequest, api.KV_ScanServer) error {
	return statusOf(overloaded)
}

func (s *scriptedService) CompareAndSwap(_ context.Context, q *api.CompareAndSwapRequest) (*api.CompareAndSwapResponse, error) {
	if s.swaps = append(s.swaps, q); len(s.swaps) <= len(s.failures) {
		return nil, statusOf(s.failures[len(s.swaps)-1])
	}
	return &api.CompareAndSwapResponse{Swapped: true}, nil
}

var (
	timedOut    = &api.Failure{Outcome: api.Failure_UNKNOWN, Reason: api.ReasonTimeout}
	unavailable = &api.Failure{Outcome: api.Failure_FAILED, Reason: api.ReasonUnavailable}
)

// pipeClient is a client of its own server, in virtual time.
type pipeClient struct {
	*testing.T
	net.Conn
	replies     *bufio.Reader
	memory      *admission.Budget
	server      *Server
	undelivered *atomic.Int64 // the simulated size of the server's send queue
}

func withPipeClient(t *testing.T, service api.KVServer, test func(c *pipeClient)) {
	withOptions(t, Options{Service: service}, test)
}

func withOptions(t *testing.T, o Options, test func(c *pipeClient)) {
	synctest.Test(t, func(t *testing.T) { runClient(t, o, test) })
}

func runClient(t *testing.T, o Options, test func(c *pipeClient)) {
	memory := admission.NewBudget(48 << 20)
	o.Memory, o.Now = memory, func() (time.Time, error) { return time.Now(), nil }
	o.Namespaces = func() core.Namespaces {
		return core.Namespaces{{Name: "always", Promote: distrib.PromoteAlways}, {Name: "redis-db1"}}
	}
	s := New(o)
	client, server := net.Pipe()
	undelivered := new(atomic.Int64)
	s.running.Go(func() { s.serveConn(&socket{Conn: server, undelivered: func() int { return int(undelivered.Load()) }}) })
	test(&pipeClient{t, client, bufio.NewReader(client), memory, s, undelivered})
	require.NoError(t, client.Close())
	s.running.Wait()
	s.Close()
	held, _ := memory.Usage()
	require.Zero(t, held)
	require.Zero(t, s.pipelining.Load())
}

// do sends text, and returns the next line.
func (c *pipeClient) do(text string) string {
	_, err := io.WriteString(c, text)
	require.NoError(c, err)
	line, err := c.replies.ReadString('\n')
	require.NoError(c, err)
	return line
}

func TestOutcomeOfIncrement(t *testing.T) {
	always := func(f *api.Failure) []*api.Failure { return slices.Repeat([]*api.Failure{f}, maxAttempts) }
	for _, c := range []struct {
		failures []*api.Failure
		want     string
	}{
		{[]*api.Failure{timedOut, unavailable}, ":8"},
		{always(unavailable), "-TRYAGAIN"},
		{append([]*api.Failure{timedOut}, always(unavailable)...), "-UNKNOWN"},
		{[]*api.Failure{timedOut, {Outcome: api.Failure_UNKNOWN, Reason: api.ReasonHistoryExpired}}, "-UNKNOWN"},
		{[]*api.Failure{timedOut, {Outcome: api.Failure_FAILED, Reason: api.ReasonAborted}}, "-TRYAGAIN"},
	} {
		s := &scriptedService{value: []byte("7"), failures: c.failures}
		withPipeClient(t, s, func(client *pipeClient) { require.Regexp(client, "^"+c.want, client.do("INCR k\n")) })
		for i, q := range s.swaps {
			require.Equal(t, s.swaps[0].OpId, q.OpId, "a new ID could count twice")
			require.Equal(t, s.swaps[0].Since, q.Since)
			require.Equal(t, i > 0 && c.failures[0] == timedOut, q.Retried)
		}
	}
}

// A client may have repeated the command by the time that a late swap would finish.
func TestLateUpdateIsNotApplied(t *testing.T) {
	s := &scriptedService{value: []byte("7"), getDelay: commandTimeout - minSwapTime/2}
	withPipeClient(t, s, func(c *pipeClient) { require.Regexp(c, "^-TRYAGAIN", c.do("INCR k\n")) })
	require.Empty(t, s.swaps)
}

// An update must not be applied late because a later one of its batch is slow.
func TestSlowBatchDropsExpiredUpdates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		service := &scriptedService{}
		s := store{retries: retry.NewThrottler(), service: service, now: func() (time.Time, error) { return time.Now(), nil }}
		memory := &claim{memory: &commandMemory{}}
		write := &queuedUpdate{deadline: time.Now().Add(commandTimeout), memory: memory, apply: func(k *state, _ workspace) error {
			k.Written = true
			return nil
		}}
		slow := &queuedUpdate{deadline: write.deadline, memory: memory, apply: func(*state, workspace) error {
			time.Sleep(commandTimeout)
			return nil
		}}
		require.NoError(t, s.runBatch(t.Context(), location{}, []*queuedUpdate{write, slow}, 0))
		require.Equal(t, errContended, write.err)
		require.Empty(t, service.swaps)
	})
}

func TestPartialWriteIsUnknown(t *testing.T) {
	withPipeClient(t, &scriptedService{}, func(c *pipeClient) {
		require.Regexp(c, "^-TRYAGAIN", c.do("MSET unavailable 1\n"))
		require.Regexp(c, "^-UNKNOWN", c.do("MSET unavailable 1 other 2\n"))
	})
}

func TestSelectionRefusedByOverload(t *testing.T) {
	withPipeClient(t, &scriptedService{}, func(c *pipeClient) {
		require.Regexp(c, "^-TRYAGAIN", c.do("CAMBIUM.NAMESPACE orders\n"))
		require.Contains(c, c.do("SET k 1\n"), "after a refused CAMBIUM.NAMESPACE")
	})
}

func TestRefusedSelectOfCurrentDatabaseChangesNothing(t *testing.T) {
	withPipeClient(t, &scriptedService{}, func(c *pipeClient) {
		refuseSelectZero := func() {
			require.Equal(c, "+OK\r\n", c.do("MULTI\n"))
			require.Contains(c, c.do("SELECT 0\n"), "inside MULTI")
			require.Equal(c, "+OK\r\n", c.do("DISCARD\n"))
		}
		refuseSelectZero()
		require.Equal(c, "+OK\r\n", c.do("MSET k 1\n"))

		require.Regexp(c, "^-ERR DB index", c.do("SELECT 16\n"))
		refuseSelectZero()
		require.Contains(c, c.do("MSET k 1\n"), "after a refused SELECT")
		require.Contains(c, c.do("FLUSHDB\n"), "after a refused SELECT")

		require.Equal(c, "+OK\r\n", c.do("SELECT 0\n"))
		require.Equal(c, "+OK\r\n", c.do("MSET k 1\n"))

		require.Equal(c, "+OK\r\n", c.do("SELECT 1\n"))
		refuseSelectZero()
		require.Contains(c, c.do("MSET k 1\n"), "after a refused SELECT")
	})
}

func TestSlowRequestIsRefused(t *testing.T) {
	withPipeClient(t, &scriptedService{}, func(c *pipeClient) {
		time.Sleep(24 * time.Hour) // an idle connection stays open
		require.Equal(c, "+PONG\r\n", c.do("PING\n"))
		go func() {
			for _, err := io.WriteString(c, "*2\r\n$4\r\nECHO\r\n$1000000\r\n"); err == nil; _, err = io.WriteString(c, "x") {
				time.Sleep(time.Second)
			}
		}()
		line, err := c.replies.ReadString('\n')
		require.NoError(c, err)
		require.Contains(c, line, "arrives too slowly")
		time.Sleep(time.Minute)
	})
}

func TestClientThatDoesNotRead(t *testing.T) {
	withPipeClient(t, &scriptedService{value: make([]byte, 1<<20)}, func(c *pipeClient) {
		_, err := io.WriteString(c, strings.Repeat("GET k\n", 1000))
		require.NoError(c, err)
		synctest.Wait()
		held, _ := c.memory.Usage()
		require.InDelta(c, maxUnsentBytes, held, 2<<20)
		time.Sleep(2 * writeTimeout)
		_, err = c.replies.ReadByte()
		require.ErrorIs(c, err, io.EOF)
	})
}

func TestTransactionHasTimeLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := operation{apply: func(*keyspace, reserveFunc) (command.Reply, error) {
			time.Sleep(time.Second)
			return command.OK, nil
		}}
		_, err := (&transaction{operations: slices.Repeat([]operation{slow}, 100)}).apply(&keyspace{}, func(int) error { return nil })
		require.ErrorContains(t, err, "time limit")
	})
}

func TestOutputWaitsWithoutMemory(t *testing.T) {
	withPipeClient(t, &scriptedService{value: make([]byte, 1<<20)}, func(c *pipeClient) {
		others := c.memory.Reservation()
		others.Force(48 << 20)
		defer others.Release()
		_, err := io.WriteString(c, strings.Repeat("GET k\n", 1000))
		require.NoError(c, err)
		synctest.Wait()
		held, _ := c.memory.Usage()
		require.Less(c, held, 50<<20)
	})
}

func TestLargeRepliesAreRefused(t *testing.T) {
	s := &scriptedService{value: make([]byte, 9<<20)}
	withPipeClient(t, s, func(c *pipeClient) {
		require.Contains(c, c.do("MGET a b c d\n"), "reply would exceed")
		require.Contains(c, c.do("MGET a a a a\n"), "reply would exceed")
		c.do("MULTI\n")
		for range 4 {
			c.do("GETEX k EX 5\n")
		}
		require.Contains(c, c.do("EXEC\n"), "reply would exceed")
		require.Empty(c, s.swaps)
	})
}

func TestEveryCommandIsDocumented(t *testing.T) {
	page, err := os.ReadFile("../../../../../docs/reference/redis.md")
	require.NoError(t, err)
	s := New(Options{Memory: admission.NewBudget(0)})
	defer s.Close()
	names := s.commandNames()
	for key := range s.handlers {
		names = append(names, strings.ReplaceAll(key, "|", " "))
	}
	for _, name := range names {
		require.True(t, regexp.MustCompile("`"+strings.ToUpper(name)+"[` ]").Match(page), "%s is missing", name)
	}
}
