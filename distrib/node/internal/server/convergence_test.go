package server

import (
	"errors"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
)

// slowNetwork has one peer, which acknowledges every merge after a delay.
type slowNetwork struct {
	Network
	delay *time.Duration
}

func (n slowNetwork) Transport() Transport { return slowTransport{delay: n.delay} }

type slowTransport struct {
	Transport
	delay *time.Duration
}

func (t slowTransport) StartMerge(_ time.Time, _ uint64, _ *core.MergeRequest, done func(int, error)) {
	time.Sleep(*t.delay)
	done(1, nil)
}

// allUp is a failure detector that considers all nodes up.
type allUp struct{ Gossip }

func (allUp) Liveness(uint64) core.Liveness { return core.Up }
func (allUp) Members() []core.Peer          { return nil }
func (allUp) Observe(uint64, error)         {}

// connectedServer returns a server in a cluster of n1 and n2. Its background loops do not run. If
// network is also a Metadata or a Gossip, the server uses it as such.
func connectedServer(t *testing.T, self core.Member, network Network) *Server {
	metadata, ok := network.(Metadata)
	if !ok {
		metadata = downMetadata{}
	}
	s := New(Options{Self: self, Store: memStore{storetest.NewMem()}, Network: network, Metadata: metadata, HintRate: 1 << 30})
	if s.Gossip, ok = network.(Gossip); !ok {
		s.Gossip = allUp{}
	}
	s.actorEpochs = &replica.ActorEpochs{}
	var err error
	s.Recovery, err = recovery.OpenTracker(s.Store())
	require.NoError(t, errors.Join(err, s.setView(twoNodes(), 0), s.openStorage(), s.connectComponents()))
	return s
}

// TestLateCommitIsMarked delivers a commit after its sender has restarted and repaired the range.
func TestLateCommitIsMarked(t *testing.T) {
	s := connectedServer(t, n1, slowNetwork{})
	decisions := register.AppendDecisions(nil, []register.Decision{{Key: []byte("k"), Ballot: register.Ballot{Time: 1}}})
	s.DirtyMarker.OnRangeHashes(2, core.NodeTime{Incarnation: 2}, &core.RangeHashesRequest{Last: math.MaxUint64})
	for _, c := range []struct {
		incarnation uint64
		dirty       int
	}{{2, 0}, {1, 1}} {
		s.DirtyMarker.OnLearn(2, core.NodeTime{Incarnation: c.incarnation, Uptime: time.Hour}, decisions)
		s.DirtyMarker.Wait()
		require.Equal(t, c.dirty, s.Dirty.Count(), "commit from incarnation %d", c.incarnation)
	}
}

// TestLateAcknowledgementIsMarked checks that only a slow write marks its key dirty.
func TestLateAcknowledgementIsMarked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var delay time.Duration
		s := connectedServer(t, n1, slowNetwork{delay: &delay})
		for dirty, d := range []time.Duration{antientropy.InFlightWindow, antientropy.InFlightWindow + 1} {
			delay = d
			s.Quorum.Transport.StartMerge(time.Time{}, 2, &core.MergeRequest{Key: []byte("k")}, func(int, error) {})
			s.Quorum.Wait()
			require.Equal(t, dirty, s.Dirty.Count())
		}
	})
}

// TestHintsRejectedAfterLeaving checks that a node that could not hand hints off later rejects
// them, so that the coordinator tries another fallback.
func TestHintsRejectedAfterLeaving(t *testing.T) {
	s := connectedServer(t, core.Member{ID: 9}, slowNetwork{})
	var err error
	s.Handler.StartMerge(&core.MergeRequest{Key: []byte("k"), HintFor: 2}, func(_ int, e error) { err = e })
	require.ErrorIs(t, err, core.ErrRefused)
}
