package gossip

import (
	"testing"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func TestFrozenMetadata(t *testing.T) {
	problems := []health.Problem{{Kind: health.DiskFull, Severity: health.Critical, Node: "n1", Detail: "no space"}}
	p := core.Peer{Node: 200, Versions: version.Window{Min: 13, Max: 14}, State: core.NodeState{
		Epoch: 201, Incarnation: 202, DataBytes: 203, HintBytes: 204, Release: "1.2.3", WriteDelay: time.Second, Slow: true,
		Problems: health.Encode(problems, core.MaxProblemBytes),
	}}
	s := testenv.Samples{}
	testenv.AddSample(s, "metadata", p, encodeMeta(p), parseMeta)
	testenv.AddSample(s, "problems", problems, []byte(p.State.Problems), func(b []byte) ([]health.Problem, error) {
		return health.Decode("n1", string(b)), nil
	})
	withRedis := p
	withRedis.State.RESP = "db1:6379"
	testenv.AddSample(s, "metadata with a Redis address", withRedis, encodeMeta(withRedis), parseMeta)
	testenv.FrozenSamples(t, "gossip", s)
}
