package resptest

import (
	"context"
	"math/rand/v2"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/node"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/freeport"
	"github.com/cambiumdb/cambium/internal/tool/proc"
)

func startValkey(t *testing.T) (addr string) {
	path, dir := testenv.Valkey(t, "valkey-server"), t.TempDir()
	addrs, err := freeport.Find("127.0.0.1", 1)
	require.NoError(t, err)
	_, port, _ := net.SplitHostPort(addrs[0])
	s := proc.NewSupervisor().Add("valkey", filepath.Join(dir, "log"))
	require.NoError(t, s.Start(context.Background(), proc.Command{
		Path: path, Args: []string{"--bind", "127.0.0.1", "--port", port, "--dir", dir, "--save", ""},
		Ready: func(line string) bool { return strings.Contains(line, "Ready to accept connections") },
	}))
	t.Cleanup(s.Kill)
	return addrs[0]
}

var collectionCommand = regexp.MustCompile(`^([hlrz]|s(add|card|pop|rem|scan|.*member))`)

// randomCommand returns a command on the key k, which is often invalid. Its expiry times are in the
// past or far in the future, so that its reply does not depend on the clock.
func randomCommand(rng *rand.Rand) (args []any) {
	pick := func(words string) any {
		list := strings.Split(words, ",")
		return list[rng.IntN(len(list))]
	}
	const values = ",0,1,-1,7,-3,12,01,+1, 1,1.5,abc,9223372036854775807,-9223372036854775808"
	const times = "0,-1,5,x,4000000000000,5000000000000,9223372036854775807"
	names := slices.DeleteFunc(command.Names(), collectionCommand.MatchString)
	name := names[rng.IntN(len(names))]
	args = []any{name, "k"}
	switch name {
	case "ttl", "pttl", "time", "setex", "psetex", "expire", "pexpire", "msetnx", "mset", "copy", "smove":
		return []any{"set", "k", pick(values)}
	case "set":
		args = append(args, pick(values))
		fallthrough
	case "getex":
		for range rng.IntN(3) {
			args = append(args, [][]any{{"nx"}, {"xx"}, {"get"}, {"keepttl"}, {"persist"}, {"ifeq", pick(values)}, {"pxat", pick(times)}}[rng.IntN(7)]...)
		}
	case "expireat", "pexpireat":
		args = append(args, pick(times))
		for range rng.IntN(3) {
			args = append(args, pick("nx,xx,gt,lt,GT,x"))
		}
	case "mget", "del", "unlink", "exists", "touch":
		args = append(args, "k")
	case "setbit", "setrange":
		args = append(args, pick("0,3,20,-1,x"), pick("0,1,,ab"))
	default:
		for range max(command.Info(name).Items[1].Int-2, 0) {
			args = append(args, pick(values))
		}
	}
	return args
}

// TestAgainstValkey sends the same random commands to a node and to Valkey.
func TestAgainstValkey(t *testing.T) {
	want := connect(t, redis.Options{Addr: startValkey(t)})
	got := connect(t, redis.Options{Addr: startNode(t, node.Config{}).RESPAddr()})
	rng := rand.New(rand.NewPCG(1, 1))
	for range testenv.Size(0, 3000, 30_000) {
		args, before := randomCommand(rng), want.do("get", "k")
		require.Equal(t, want.do(args...), got.do(args...), "%q on %q", args, before)
		require.Equal(t, want.do("get", "k"), got.do("get", "k"), "after %q on %q", args, before)
		require.Equal(t, want.do("pexpiretime", "k"), got.do("pexpiretime", "k"), "after %q on %q", args, before)
	}
}
