package resp

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/script"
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
