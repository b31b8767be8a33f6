package health

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// healthy returns a cluster of nodes n1 to nN with three replicas.
func healthy(t *testing.T, size int) *Cluster {
	c := &Cluster{Topology: &core.Topology{Replicas: 3}, Now: time.Now(), MaxClockOffset: time.Second}
	c.Topology.Version, c.Topology.LastBackup = version.First, core.BackupInfo{ID: "b", StartMillis: c.Now.UnixMilli()}
	var nodes []ring.Node
	for id := range uint64(size) {
		name := fmt.Sprintf("n%d", id+1)
		nodes = append(nodes, ring.Node{ID: id + 1, Name: name})
		c.Topology.Members = append(c.Topology.Members, core.Member{ID: id + 1, Name: name})
		c.Nodes = append(c.Nodes, Node{ID: id + 1, Name: name, Versions: version.Window{Min: version.First, Max: version.First}})
	}
	var err error
	c.Ring, err = ring.New(ring.Options{Replicas: 3, VNodes: ring.DefaultVNodes}, nodes)
	require.NoError(t, err)
	return c
}

func TestClusterProblems(t *testing.T) {
	next := version.Window{Min: version.First, Max: version.First + 1}
	into, automatic := &core.Namespace{Name: "a"}, []core.Member{{ID: 4, Name: "n4", AutoJoin: true}}
	report := func(n *Node, k Kind) { n.Problems = append(n.Problems, New(k, "detail")) }
	for name, test := range map[string]struct {
		change func(c *Cluster, n []Node)
		want   []string
	}{
		"healthy":  {func(*Cluster, []Node) {}, nil},
		"one down": {func(_ *Cluster, n []Node) { n[1].Liveness = core.Down }, []string{"node_down n2"}},
		"suspects": {func(_ *Cluster, n []Node) { n[1].Liveness, n[2].Liveness = core.Suspect, core.Suspect }, nil},
		"revoked": {func(_ *Cluster, n []Node) {
			n[1].Liveness = core.Down
			report(&n[1], CertificateRevoked)
		}, nil},
		"down and full": {
			func(_ *Cluster, n []Node) {
				n[1].Liveness = core.Down
				report(&n[2], DiskFull)
			},
			[]string{"node_down n2", "quorum_lost "},
		},
		"full and rebuilding": {func(_ *Cluster, n []Node) {
			report(&n[1], Rebuilding)
			report(&n[2], DiskFull)
		}, nil},
		"two rebuilding": {func(_ *Cluster, n []Node) {
			report(&n[1], Rebuilding)
			report(&n[2], Rebuilding)
		}, []string{"quorum_lost "}},
		"two just started": {func(c *Cluster, n []Node) {
			report(&n[1], Rebuilding)
			report(&n[2], Rebuilding)
			n[2].Since = c.Now
		}, nil},
		"clock":    {func(_ *Cluster, n []Node) { n[2].ClockOffset = time.Minute }, []string{"clock_offset n3"}},
		"mixed":    {func(_ *Cluster, n []Node) { n[0].Versions = next }, []string{"mixed_versions "}},
		"upgraded": {func(_ *Cluster, n []Node) { n[0].Versions, n[1].Versions, n[2].Versions = next, next, next }, []string{"upgrade_unfinalized "}},
		"refused":  {func(_ *Cluster, n []Node) { n[0].Liveness, n[0].Refused = core.Down, true }, []string{"incompatible_version n1"}},
		"joining":  {func(c *Cluster, _ []Node) { c.Topology.Joining = []core.Member{{ID: 4, Name: "n4"}} }, []string{"node_not_added n4"}},
		"small":    {func(c *Cluster, _ []Node) { c.Topology.Replicas = 5 }, []string{"too_few_nodes "}},
		"shrunk":   {func(c *Cluster, _ []Node) { c.Topology.PeakMembers = 4 }, nil},
		"too far":  {func(c *Cluster, _ []Node) { c.Topology.Replicas, c.Topology.PeakMembers = 5, 4 }, []string{"under_replicated "}},

		"one-way fault":       {func(_ *Cluster, n []Node) { n[1].Unreachable = []uint64{3} }, []string{"link_down n2"}},
		"link to a dead node": {func(_ *Cluster, n []Node) { n[1].Unreachable, n[2].Liveness = []uint64{3}, core.Down }, []string{"node_down n3"}},
		"change":              {func(c *Cluster, _ []Node) { c.Topology.Change = &core.Change{} }, []string{"change_running "}},

		"no backup":  {func(c *Cluster, _ []Node) { c.Topology.LastBackup = core.BackupInfo{} }, []string{"backup_old "}},
		"old backup": {func(c *Cluster, _ []Node) { c.Now = c.Now.AddDate(0, 0, 8) }, []string{"backup_old "}},
		"restoring":  {func(c *Cluster, _ []Node) { c.Topology.Restore = &core.Restore{} }, []string{"restore_unfinished "}},
		"restored":   {func(c *Cluster, _ []Node) { c.Topology.Restore = &core.Restore{Done: true} }, nil},

		"restoring a namespace": {func(c *Cluster, _ []Node) { c.Topology.Restore = &core.Restore{Into: into} }, []string{"namespace_restoring "}},
		"restored a namespace":  {func(c *Cluster, _ []Node) { c.Topology.Restore = &core.Restore{Into: into, Done: true} }, nil},
		"joins by itself":       {func(c *Cluster, _ []Node) { c.Topology.Replicas, c.Topology.Joining = 4, automatic }, nil},
		"too few join":          {func(c *Cluster, _ []Node) { c.Topology.Replicas, c.Topology.Joining = 5, automatic }, []string{"too_few_nodes "}},
		"grows back": {func(c *Cluster, _ []Node) {
			c.Topology.Replicas, c.Topology.PeakMembers, c.Topology.Joining = 4, 4, automatic
		}, []string{"under_replicated "}},
		"too late to join": {func(c *Cluster, _ []Node) { c.Topology.Joining = automatic }, []string{"node_not_added n4"}},
	} {
		c := healthy(t, 3)
		test.change(c, c.Nodes)
		var got []string
		for _, p := range c.Problems() {
			got = append(got, string(p.Kind)+" "+p.Node)
		}
		require.Equal(t, test.want, got, name)
	}
}

// TestWithoutQuorum stops two of five nodes. Of the ten possible sets of replicas, three have both.
func TestWithoutQuorum(t *testing.T) {
	c := healthy(t, 5)
	c.Nodes[0].Liveness, c.Nodes[3].Liveness = core.Down, core.Down
	share, causes := c.WithoutQuorum()
	require.InDelta(t, 0.3, share, 0.1)
	require.Equal(t, []string{"n1 is down", "n4 is down"}, causes)
}

func TestSetPeer(t *testing.T) {
	p := core.Peer{State: core.NodeState{Incarnation: 1, Problems: Encode([]Problem{New(DiskFull, "detail")}, 100)}}
	up, restarted, down, silent := Node{Name: "n2"}, Node{}, Node{}, Node{}
	up.SetPeer(p, 1)
	require.Equal(t, []Problem{New(DiskFull, "detail").On("n2")}, up.Problems)
	restarted.SetPeer(core.Peer{State: core.NodeState{Incarnation: 1}}, 2)
	require.True(t, restarted.has(NotServing))
	p.Liveness = core.Down
	down.SetPeer(p, 1)
	require.Empty(t, down.Problems)
	silent.SetPeer(core.Peer{}, 0)
	require.True(t, silent.has(NotServing))
}

func TestCheckCaughtUp(t *testing.T) {
	report := func(n *Node, k Kind) { n.Problems = append(n.Problems, New(k, "detail")) }
	for name, test := range map[string]struct {
		change func(n []Node)
		want   string // in the error for n1, or "" for none
	}{
		"healthy":           {func([]Node) {}, ""},
		"rebuilding":        {func(n []Node) { report(&n[0], Rebuilding) }, "is rebuilding"},
		"hints":             {func(n []Node) { n[1].HintTargets = []uint64{1} }, "n2 holds writes"},
		"hints for another": {func(n []Node) { n[1].HintTargets = []uint64{3} }, ""},
		"one-way fault":     {func(n []Node) { n[1].Unreachable = []uint64{1} }, "n2 cannot reach"},
		"repair":            {func(n []Node) { report(&n[1], RepairPending) }, "n2 is repairing"},
		"etcd":              {func(n []Node) { report(&n[0], MetadataDegraded) }, "does not vote"},
		"own etcd member":   {func(n []Node) { report(&n[0], MetadataUnavailable) }, "cannot use etcd"},
		"alone":             {func(n []Node) { n[1].Liveness, n[2].Liveness = core.Down, core.Down }, "half or more"},
		"repair waits for a link": {func(n []Node) {
			report(&n[1], RepairPending)
			n[1].Unreachable = []uint64{3}
		}, ""},
		"repair waits for a node": {func(n []Node) {
			report(&n[1], RepairPending)
			n[2].Liveness = core.Down
		}, ""},
		"hints while a node is down": {func(n []Node) { n[1].HintTargets, n[2].Liveness = []uint64{1}, core.Down }, "n2 holds writes"},
		"hints on a failing disk": {func(n []Node) {
			report(&n[1], StoreFailing)
			n[1].HintTargets = []uint64{1}
		}, ""},
	} {
		c := healthy(t, 3)
		test.change(c.Nodes)
		final, err := c.CheckCaughtUp(1)
		require.Equal(t, name == "healthy" || name == "hints for another", final, name)
		if test.want == "" {
			require.NoError(t, err, name)
		} else {
			require.ErrorContains(t, err, test.want, name)
		}
	}
}

func TestStateAgreesWithProblems(t *testing.T) {
	down := core.PeerStatus{Liveness: core.Down}
	for _, test := range []struct {
		gossip  core.Peer
		answers bool
		state   string
		want    []Kind
	}{
		{core.Peer{Addr: "a"}, true, "up", nil},
		{core.Peer{Addr: "a"}, false, "suspect", []Kind{NodeDown, NodeDown, QuorumLost}},
		{core.Peer{Addr: "a", Gone: true, PeerStatus: down}, false, "down", []Kind{NodeDown, NodeDown, QuorumLost}},
		{core.Peer{Addr: "a", Gone: true, PeerStatus: down}, true, "suspect", []Kind{GossipDown, GossipDown}},
		{core.Peer{Addr: "a", Gone: true}, true, "suspect", []Kind{GossipDown, GossipDown}},
		{core.Peer{}, true, "suspect", []Kind{GossipDown, GossipDown}},
	} {
		c := healthy(t, 3)
		for i := range 2 {
			n := &c.Nodes[i]
			n.SetPeer(test.gossip, 1)
			if test.answers {
				n.SetAnswered()
			} else {
				n.SetSilent("timeout")
			}
			require.Equal(t, test.state, n.State(), test)
		}
		var got []Kind
		for _, p := range c.Problems() {
			got = append(got, p.Kind)
		}
		require.Equal(t, test.want, got, test)
	}
}
