package resp

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/script"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
)

func TestMain(m *testing.M) {
	if !slices.Equal(os.Args[1:], []string{"worker"}) {
		m.Run()
	} else if script.Serve() != nil {
		os.Exit(1)
	}
}

// withScripts is like withOptions, but has script workers, and therefore runs in real time.
func withScripts(t *testing.T, o Options, test func(c *pipeClient)) {
	self, err := os.Executable()
	require.NoError(t, err)
	o.ScriptWorker = []string{self, "worker"}
	runClient(t, o, test)
}

// encode returns a command whose arguments may have any bytes.
func encode(args ...string) string {
	list := command.Array()
	for _, arg := range args {
		list.Items = append(list.Items, command.Text(arg))
	}
	return string(list.Append(nil, 2))
}

// gatedService blocks the reads of the key "slow" until the key "open" is read.
type gatedService struct {
	*mapService
	opened chan struct{}
}

func (s gatedService) Get(ctx context.Context, q *api.GetRequest) (*api.GetResponse, error) {
	switch string(q.Key) {
	case "open":
		close(s.opened)
	case "slow":
		select {
		case <-s.opened:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return s.mapService.Get(ctx, q)
}

func withGate(t *testing.T, test func(c *pipeClient)) {
	s := gatedService{newMapService(), make(chan struct{})}
	withScripts(t, Options{Service: s, Transactor: s}, test)
}

func (c *pipeClient) expectLines(commands string, lines ...string) {
	_, err := io.WriteString(c, commands)
	require.NoError(c, err)
	require.NoError(c, c.SetReadDeadline(time.Now().Add(time.Minute)))
	for _, want := range lines {
		line, err := c.replies.ReadString('\n')
		require.NoError(c, err)
		require.Equal(c, want, strings.TrimSpace(line))
	}
}

func TestNewScriptDoesNotBlockPipeline(t *testing.T) {
	withGate(t, func(c *pipeClient) {
		c.expectLines(encode("EVAL", "return redis.call('incrby', KEYS[1], 7)", "1", "slow")+"EXISTS open\n", ":7", ":0")
	})
}

func TestWaitingRequestDoesNotOvertakeScript(t *testing.T) {
	const increment = "return redis.call('incr', ARGV[1])"
	withGate(t, func(c *pipeClient) {
		c.expectLines(encode("EVAL", increment, "1", "a", "a"), ":1") // it now counts as using only declared keys
		c.expectLines(encode("EVAL", increment, "1", "slow", "b")+"MSET slow 1 b 5\nINCR b\nEXISTS open\n", ":1", "+OK", ":6", ":0")
	})
}

func TestUndeclaredKeyBeforeFinalize(t *testing.T) {
	s := newMapService()
	withScripts(t, Options{Service: s, Transactor: oldCluster{s}}, func(c *pipeClient) {
		eval, refused := encode("EVAL", "redis.call('set', KEYS[1], 1) redis.call('set', 'b', 1)", "1", "a"), fmt.Sprint("-", errUpgradeRequired)
		c.expectLines(eval+"MULTI\nINCR a\n"+eval+"EXEC\nEXISTS b\n", refused, "+OK", "+QUEUED", "+QUEUED", "*2", ":1", refused, ":0")
	})
}

// keepingService tracks the keys that transactions keep. It refuses those on the key "refused".
type keepingService struct {
	*mapService
	kept     atomic.Int64 // after the latest transaction
	releases atomic.Int64
}

func (s *keepingService) Transact(ctx context.Context, q *service.Transaction) (distrib.Timestamp, error) {
	if keyList(q.Keys).index([]byte("refused")) >= 0 {
		return 0, command.Error("ERR refused")
	}
	written, err := s.mapService.Transact(ctx, q)
	if q.Keeps == nil && q.MayWrite && *q.Turn == 7 && int64(len(q.Keys)) == s.kept.Load() {
		s.releases.Add(1)
	}
	s.kept.Store(0)
	for i := range q.Keys {
		if err == nil && q.Keeps != nil && q.Keeps(i) {
			s.kept.Add(1)
			*q.Turn = 7
		}
	}
	return written, err
}

func TestEndedScriptKeepsNoKeys(t *testing.T) {
	const prefix = "redis.call('get', 'a') redis.call('get', 'b') "
	for _, c := range []struct {
		source, want string
		releases     int64
	}{
		{"redis.call('get', 'c') return 1", ":1", 0},
		{"redis.call('get', 'refused')", "-ERR refused", 1},
		{"for i = 1, 20 do redis.call('get', i) end", "-" + string(errTooManyAdditions), 0},
		{"local t = {} for i = 1, 300 do t[i] = i end redis.call('del', unpack(t))", "-" + string(errTooManyKeys), 0},
	} {
		s := &keepingService{mapService: newMapService()}
		withScripts(t, Options{Service: s, Transactor: s}, func(client *pipeClient) { client.expectLines(encode("EVAL", prefix+c.source, "0"), c.want) })
		require.Zero(t, s.kept.Load(), c.source)
		require.Equal(t, c.releases, s.releases.Load(), c.source)
	}
}

func TestRerunRepeatsRandomChoices(t *testing.T) {
	add := []string{"SADD", "s"}
	for i := range 1000 {
		add = append(add, fmt.Sprint(i))
	}
	for _, choice := range []string{"redis.call('spop', 's')", "redis.call('srandmember', 's', -1)[1]", "math.random(1e9)"} {
		s := &faultyTransactor{mapService: newMapService()}
		withScripts(t, Options{Service: s, Transactor: s}, func(c *pipeClient) {
			c.expectLines(encode(add...), ":1000")
			eval := encode("EVAL", "return redis.call('setnx', 'job:' .. "+choice+", 1)", "1", "s")
			c.expectLines(eval, ":1")
		})
		require.Equal(t, 1, s.attempts, choice)
	}
}

func TestScriptSharesKeysOfKeyspace(t *testing.T) {
	ks := &keyspace{keys: keyList{[]byte("a")}, states: make([]state, 1)}
	s := &scriptCall{keys: keyList{[]byte("a"), []byte("b")}}
	_, err := s.run(ks, nil)
	require.ErrorIs(t, err, errMissingKeys)
	require.Same(t, &ks.keys[0][0], &s.keys[0][0])
}
