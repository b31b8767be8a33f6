package resp

import (
	"context"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// roundTrip is the longest time that a call of a mapService takes.
const roundTrip = 4 * time.Millisecond

// mapService is a linearizable store whose calls take varying amounts of virtual time.
type mapService struct {
	api.UnimplementedKVServer
	mu          sync.Mutex
	records     map[location]*api.GetResponse
	calls       int
	active, max int // concurrent calls
}

// access returns a key's record. It stores the result of change, unless that is nil.
func (s *mapService) access(namespace string, key []byte, change func(old *api.GetResponse) *api.Sibling) *api.GetResponse {
	time.Sleep(s.begin())
	s.mu.Lock()
	defer s.mu.Unlock()
	s.active--
	at := location{namespace, string(key)}
	if s.records[at] == nil {
		s.records[at] = &api.GetResponse{}
	}
	if v := change(s.records[at]); v != nil {
		version := s.records[at].Version + 1
		s.records[at] = &api.GetResponse{Siblings: []*api.Sibling{v}, Version: version, Context: fmt.Append(nil, version)}
	}
	return s.records[at]
}

func (s *mapService) begin() (latency time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.calls++
	s.active++
	s.max = max(s.max, s.active)
	return roundTrip / time.Duration(1+s.calls*7%11)
}

func newMapService() *mapService { return &mapService{records: map[location]*api.GetResponse{}} }

func (s *mapService) Get(_ context.Context, q *api.GetRequest) (*api.GetResponse, error) {
	return s.access(q.Namespace, q.Key, func(*api.GetResponse) *api.Sibling { return nil }), nil
}

func (s *mapService) Put(_ context.Context, q *api.PutRequest) (*api.PutResponse, error) {
	s.access(q.Namespace, q.Key, func(*api.GetResponse) *api.Sibling { return &api.Sibling{Value: q.Value} })
	return &api.PutResponse{}, nil
}

func (s *mapService) CompareAndSwap(_ context.Context, q *api.CompareAndSwapRequest) (*api.CompareAndSwapResponse, error) {
	r := &api.CompareAndSwapResponse{}
	r.Current = s.access(q.Namespace, q.Key, func(old *api.GetResponse) *api.Sibling {
		if r.Swapped = string(old.Context) == string(q.GetExpectContext()); !r.Swapped {
			return nil
		}
		return &api.Sibling{Value: q.Value, Type: q.Type, Deleted: q.Delete}
	})
	return r, nil
}

// exchange sends a whole pipeline before it reads, and returns all replies.
func (c *pipeClient) exchange(commands string) string {
	_, err := io.WriteString(c, commands)
	require.NoError(c, err)
	go func() {
		time.Sleep(time.Minute) // the client has read the replies by then
		_, _ = io.WriteString(c, "QUIT\n")
	}()
	replies, err := io.ReadAll(c.replies)
	require.NoError(c, err)
	return strings.TrimSuffix(string(replies), "+OK\r\n")
}

// TestPipelineActsLikeSequence compares concurrent pipelines with ordered ones.
func TestPipelineActsLikeSequence(t *testing.T) {
	templates := []string{
		"INCR a", "INCR a", "INCR b", "STRLEN a", "SET a n", "SET a n NX", "APPEND a n", "DEL a", "DEL a b", "MSET a n b 1", "EXISTS a b",
		"GETRANGE a 0 9", "SETRANGE a 700000 n", "SET a", "PING", "SELECT 1\nINCR a\nSELECT 0", "MULTI\nINCR a\nINCR b\nEXEC",
		"WATCH a\nSET b n\nMULTI\nINCR a\nEXEC", "RENAME a b", "WATCH a b\nSET b n\nMULTI\nINCR a\nEXEC",
	}
	for seed := range uint64(10) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var commands strings.Builder
		for i := range 300 {
			names := strings.NewReplacer("a", fmt.Sprint("k", rng.IntN(4)), "b", fmt.Sprint("k", rng.IntN(4)), "n", strconv.Itoa(i))
			fmt.Fprintln(&commands, names.Replace(templates[rng.IntN(len(templates))]))
		}
		replies := map[bool]string{}
		for _, ordered := range []bool{false, true} {
			s := newMapService()
			o := Options{Service: s, Transactor: s, OrderedPipelines: ordered}
			withOptions(t, o, func(c *pipeClient) { replies[ordered] = c.exchange(commands.String()) })
		}
		require.Equal(t, replies[true], replies[false], "seed %d", seed)
		require.NotContains(t, replies[true], "TRYAGAIN")
		s := newMapService()
		withOptions(t, Options{Service: &narrowService{KVServer: s}, Transactor: s}, func(c *pipeClient) {
			require.Equal(c, replies[true], c.exchange(commands.String()), "seed %d, with retries after overload", seed)
		})
	}
}

func TestPipelineConcurrency(t *testing.T) {
	var distinct strings.Builder
	for i := range 1000 {
		fmt.Fprintln(&distinct, "INCR", i)
	}
	run := func(commands string, ordered bool) *mapService {
		s := newMapService()
		withOptions(t, Options{Service: s, OrderedPipelines: ordered}, func(c *pipeClient) {
			require.Equal(c, 1000, strings.Count(c.exchange(commands), ":"))
		})
		return s
	}
	require.Equal(t, maxWindow, run(distinct.String(), false).max)
	require.Equal(t, 1, run(distinct.String(), true).max)
	require.Less(t, run(strings.Repeat("INCR k\n", 1000), false).calls, 100, "the commands on one key share their writes")
}

func TestOversizedPipelineGetsErrors(t *testing.T) {
	const rounds = 5000
	for _, size := range []int{10_000, 1 << 20} {
		s := newMapService()
		withPipeClient(t, s, func(c *pipeClient) {
			c.do(fmt.Sprintf("SETRANGE large %d x\n", size-1))
			lines := strings.Split(c.exchange(strings.Repeat("GET large\nINCR k\n", rounds)), "\r\n")
			count := map[byte]int{}
			for _, line := range lines[:len(lines)-1] {
				count[line[0]]++
			}
			require.Equal(c, 2*rounds, count['$']+count[':']+count['-'], "each command has a reply")
			require.Contains(c, lines, "-"+string(errOverflow))
			require.Equal(c, strconv.Itoa(count[':']), string(s.records[location{key: "k"}].Siblings[0].Value))
		})
	}
}

// The replies fit into the send buffer, so no write of the server blocks.
func TestDeadlockedConnectionIsReset(t *testing.T) {
	for _, lastInput := range []string{"", "*2\r\n$4\r\nEC"} {
		withPipeClient(t, &scriptedService{}, func(c *pipeClient) {
			c.undelivered.Store(1 << 20)
			for range 4 { // progress in either direction keeps the connection open
				time.Sleep(writeTimeout - time.Second)
				c.undelivered.Add(-1)
				time.Sleep(writeTimeout - time.Second)
				c.do("PING\n")
			}
			c.do("PING\n" + lastInput)
			require.NoError(c, c.SetReadDeadline(time.Now().Add(2*writeTimeout)))
			_, err := c.replies.ReadByte()
			require.ErrorIs(c, err, io.EOF)
		})
	}
}

func TestEndingConnectionDoesNotBlockPipeline(t *testing.T) {
	for last, want := range map[string]string{"QUIT\n": "+OK", "*x\r\n": "Protocol error"} {
		withPipeClient(t, &scriptedService{}, func(c *pipeClient) {
			require.Contains(c, c.do(last+strings.Repeat("PING\n", 100_000)), want)
		})
	}
}

func TestPausedClientGetsAllReplies(t *testing.T) {
	withPipeClient(t, &scriptedService{value: make([]byte, 1<<20)}, func(c *pipeClient) {
		_, err := io.WriteString(c, strings.Repeat("GET a\nGET b\n", 30)+"QUIT\n")
		require.NoError(c, err)
		time.Sleep(10 * stallTime)
		replies, err := io.ReadAll(c.replies)
		require.NoError(c, err)
		require.Equal(c, 60, strings.Count(string(replies), "$"))
	})
}

func TestSmallCommandsWaitForMemory(t *testing.T) {
	for _, commands := range []string{
		"SETBIT k 80000000 1", "SETRANGE k 9000000 x", "MULTI\nSETBIT k 80000000 1\nEXEC", "APPEND large x", "GETDEL large", "DEL large absent",
	} {
		s := newMapService()
		withPipeClient(t, s, func(c *pipeClient) {
			c.do("SETRANGE large 1000000 x\n")
			others := c.memory.Reservation()
			others.Force(48 << 20)
			_, err := io.WriteString(c, commands+"\n")
			require.NoError(c, err)
			synctest.Sleep(stallTime / 2)
			writes := func() uint64 {
				return s.records[location{key: "k"}].GetVersion() + s.records[location{key: "large"}].Version
			}
			require.EqualValues(c, 1, writes(), commands)
			others.Release()
			require.NotContains(c, c.exchange("PING\n"), "-", commands)
			require.EqualValues(c, 2, writes(), commands)
		})
	}
}

// sparseRing has few keys. Its scans skip a thousandth of the ring per response.
type sparseRing struct {
	api.UnimplementedKVServer
	tokens []uint64
}

func (s sparseRing) Scan(q *api.ScanRequest, stream api.KV_ScanServer) error {
	const step = math.MaxUint64 / 1000
	for first, left := q.First, q.Limit; first < math.MaxUint64 && left > 0; {
		r := &api.ScanResponse{Position: first + min(step, math.MaxUint64-first)}
		for _, token := range s.tokens {
			if first <= token && token < r.Position {
				r.Entries = append(r.Entries, &api.ScanEntry{Key: fmt.Append(nil, token), Token: token})
				left--
				if left == 0 {
					r.Position = token
				}
			}
		}
		time.Sleep(maxScanTime)
		if stream.Send(r) != nil {
			break
		}
		first = r.Position
	}
	return nil
}

func TestScanCallIsBounded(t *testing.T) {
	tokens := []uint64{0, 1, 2, math.MaxUint64/1000 - 1, math.MaxUint64 / 1000, 1 << 63, math.MaxUint64 - 1}
	withPipeClient(t, sparseRing{tokens: tokens}, func(c *pipeClient) {
		var found []uint64
		for cursor, calls := uint64(0), 0; cursor != 0 || calls == 0; calls++ {
			began := time.Now()
			c.do(fmt.Sprintln("SCAN", cursor, "COUNT 1"))
			require.LessOrEqual(c, time.Since(began), 3*maxScanTime, "in virtual time")
			var size, keys, token uint64
			_, err := fmt.Fscanf(c.replies, "$%d\n%d\n*%d\n", &size, &cursor, &keys)
			for range keys {
				_, err = fmt.Fscanf(c.replies, "$%d\n%d\n", &size, &token)
				found = append(found, token)
			}
			require.NoError(c, err)
		}
		require.Equal(c, tokens, found)
	})
}

func TestFirstReplyOfPipelineIsNotTryAgain(t *testing.T) {
	withPipeClient(t, &scriptedService{}, func(c *pipeClient) {
		require.Regexp(c, `^-ERR not executed: .*\n\+OK`, c.exchange("SET unavailable 1\nSET k 1\n"))
	})
}

// narrowService admits one write at a time, as a node does for large records.
type narrowService struct {
	api.KVServer
	mu sync.Mutex
}

var overloaded = &api.Failure{Outcome: api.Failure_FAILED, Reason: api.ReasonOverloaded}

func (s *narrowService) Put(ctx context.Context, q *api.PutRequest) (*api.PutResponse, error) {
	if !s.mu.TryLock() {
		return nil, statusOf(overloaded)
	}
	defer s.mu.Unlock()
	return s.KVServer.Put(ctx, q)
}

func (s *narrowService) CompareAndSwap(ctx context.Context, q *api.CompareAndSwapRequest) (*api.CompareAndSwapResponse, error) {
	if !s.mu.TryLock() {
		return nil, statusOf(overloaded)
	}
	defer s.mu.Unlock()
	return s.KVServer.CompareAndSwap(ctx, q)
}

func TestPipelineDoesNotOverloadItself(t *testing.T) {
	var commands strings.Builder
	for i := range 300 {
		fmt.Fprintln(&commands, "SET", i, "x")
	}
	withPipeClient(t, &narrowService{KVServer: newMapService()}, func(c *pipeClient) { require.NotContains(c, c.exchange(commands.String()), "-") })
}

// failingService fails every get and every eventual write after a delay.
type failingService struct {
	api.UnimplementedKVServer
	failure *api.Failure
}

func (s failingService) Get(context.Context, *api.GetRequest) (*api.GetResponse, error) {
	time.Sleep(100 * time.Millisecond)
	return nil, statusOf(s.failure)
}

func (s failingService) Reserve(ctx context.Context, _ *api.ReserveRequest) (*api.ReserveResponse, error) {
	_, err := s.Get(ctx, nil)
	return nil, err
}

// TestOverloadedNodeAnswersPipeline checks that the replies arrive before a client would time out
// and send the pipeline again.
func TestOverloadedNodeAnswersPipeline(t *testing.T) {
	var commands strings.Builder
	for i := range maxWindow {
		fmt.Fprintln(&commands, "INCR", i)
	}
	withPipeClient(t, failingService{failure: overloaded}, func(c *pipeClient) {
		began := time.Now()
		require.Contains(c, c.do(commands.String()+"QUIT\n"), "not executed")
		replies, err := io.ReadAll(c.replies)
		require.NoError(c, err)
		require.Equal(c, maxWindow-1, strings.Count(string(replies), "TRYAGAIN"))
		require.Less(c, time.Since(began), commandTimeout, "in virtual time")
	})
}

func TestCloseAbandonsQueuedCommands(t *testing.T) {
	withPipeClient(t, failingService{failure: unavailable}, func(c *pipeClient) {
		c.do("CAMBIUM.CONSISTENCY quorum\n" + strings.Repeat("GET k\nSET k 1\n", maxWindow/2))
		synctest.Wait()
		began := time.Now()
		c.server.Close()
		require.Less(c, time.Since(began), closeGrace+commandTimeout, "in virtual time")
	})
}

// congestedService rejects all puts until a given time. Later puts time out.
type congestedService struct {
	api.KVServer
	fullUntil time.Time
}

func (s *congestedService) Put(ctx context.Context, _ *api.PutRequest) (*api.PutResponse, error) {
	if time.Now().Before(s.fullUntil) {
		return nil, statusOf(overloaded)
	}
	<-ctx.Done()
	return nil, statusOf(&api.Failure{Code: overloaded.Code, Reason: api.ReasonTimeout, Outcome: api.Failure_UNKNOWN})
}

func TestOverloadedKeyHasOneDeadline(t *testing.T) {
	s := &congestedService{KVServer: newMapService()}
	withOptions(t, Options{Service: s}, func(c *pipeClient) {
		began := time.Now()
		s.fullUntil = began.Add(900 * time.Millisecond)
		require.Regexp(c, "^-(UNKNOWN|TRYAGAIN)", c.do("MSET a 1 b 2 c 3\n"))
		require.LessOrEqual(c, time.Since(began), commandTimeout+time.Millisecond, "in virtual time")
	})
}

// Only the length of the unsent replies is reserved, so their buffer must not be much larger.
func TestBufferOfTinyItemsIsReserved(t *testing.T) {
	p := &pipeline{memory: admission.NewBudget(48 << 20).Reservation()}
	items := slices.Repeat([]command.Reply{command.Text("a"), command.Int(-1234)}, 10_000)
	p.encode(&request{reply: command.Reply{Kind: command.KindPairs, Items: items}, protocol: 3})
	require.Less(t, cap(p.encoded), 2*p.memory.Bytes())
}
