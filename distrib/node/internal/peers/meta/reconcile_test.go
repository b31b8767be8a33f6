package meta

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/types"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// nodesNamed returns nodes for words of the form NAME or NAME@ZONE.
func nodesNamed(words []string) (list []core.Member) {
	for _, word := range words {
		name, zone, _ := strings.Cut(word, "@")
		list = append(list, core.Member{Name: name, Zone: zone})
	}
	return list
}

func TestDesiredMembers(t *testing.T) {
	eligible := func(name string) bool { return name != "revoked" }
	for _, c := range []struct{ stay, holders, want string }{
		{"a", "", "a"},
		{"a b", "b", "b"},
		{"a b c", "b", "b a c"},
		{"a b c d", "d", "d a b"},
		{"b c d e", "a b c", "b c d"}, // a is leaving
		{"a b c d", "a b c d", "a b c"},
		{"a@x b@x c@y d@z", "b", "b c d"},
		{"a@x b@x c@y d@z", "a b c", "a c d"},   // a member moves to the new zone
		{"a@x b@x c@y d@z", "a b c d", "a c d"}, // and the choice is stable while it does
		{"a@x b@x c@x d@y", "b c", "b d c"},
		{"a@w b@x c@y d@z", "b c d", "b c d"},
		{"a@x b@x c d", "", "a c d"},
		{"a revoked c d", "a revoked c", "a c d"},
		{"a revoked c", "a revoked c", "a c"},
		{"revoked b", "", "b"},
	} {
		require.Equal(t, strings.Fields(c.want), desiredMembers(nodesNamed(strings.Fields(c.stay)), strings.Fields(c.holders), eligible), "%+v", c)
	}
}

// In TestNextStep, NAME is a voter, NAME* is a learner and NAME? is a learner that has not started.
// The token of each member is "t", and its host is "here".
func TestNextStep(t *testing.T) {
	for _, c := range []struct {
		desc, name, peer, holders, wanted, known string
		at                                       localMember // the test fills in peerURL and running
		stopped                                  bool
		want                                     step
	}{
		{desc: "alone", name: "a", peer: "A", holders: "a", wanted: "a", want: step{kind: stepNone}},
		{desc: "a second member is needed", name: "b", holders: "a", wanted: "a b c", want: step{kind: stepStart}},
		{desc: "the third waits for the second", name: "c", holders: "a", wanted: "a b c", want: step{kind: stepNone}},
		{desc: "and for the second to start", name: "c", holders: "a b?", wanted: "a b c", want: step{kind: stepNone}},
		{desc: "the third joins", name: "c", holders: "a b*", wanted: "a b c", want: step{kind: stepStart}},
		{desc: "a single learner does not become the second voter", name: "b", peer: "B", holders: "a b*", wanted: "a b c", want: step{kind: stepNone}},
		{desc: "the voter waits for both learners to start", name: "a", peer: "A", holders: "a b* c?", wanted: "a b c", want: step{kind: stepNone}},
		{desc: "the voter promotes both", name: "a", peer: "A", holders: "a b* c*", wanted: "a b c", want: step{kind: stepPromotePair}},
		{desc: "the only member is replaced", name: "b", peer: "B", holders: "a b*", wanted: "b", want: step{stepPromote, 2}},
		{desc: "third voter promotes itself", name: "c", peer: "C", holders: "a b c*", wanted: "a b c", want: step{stepPromote, 3}},
		{desc: "otherwise one learner at a time", name: "e", holders: "a b c d*", wanted: "c d e", want: step{kind: stepNone}},
		{desc: "added, but crashed before starting", name: "b", peer: "B", holders: "a b?", wanted: "a b c", stopped: true, want: step{kind: stepStart}},
		{desc: "moved", name: "b", peer: "http://b.t@there:1", holders: "a b c", wanted: "a b c", want: step{stepMove, 2}},
		{desc: "new member at the old one's address", name: "b", peer: "http://b.u@here:1", holders: "a b c", wanted: "a b c", want: step{stepRemovePeer, 2}},
		{desc: "directory was wiped", name: "b", holders: "a b c", wanted: "a b c", want: step{stepRemovePeer, 2}},
		{desc: "data was wiped but the member file remains", name: "b", peer: "B", holders: "a b c", wanted: "a b c",
			at: localMember{added: true, dataLost: true}, stopped: true, want: step{stepRemovePeer, 2}},
		{desc: "removed by another node", name: "b", peer: "B", holders: "a c", wanted: "a b c", at: localMember{added: true}, want: step{kind: stepCleanUp}},
		{desc: "crashed before being added", name: "b", peer: "B", holders: "a c", wanted: "a b c", stopped: true, want: step{kind: stepStart}},
		{desc: "leaving member waits for its replacement", name: "a", peer: "A", holders: "a b c", wanted: "b c d", want: step{kind: stepNone}},
		{desc: "replacement joins", name: "d", holders: "a b c", wanted: "b c d", want: step{kind: stepStart}},
		{desc: "leaving member waits until its replacement votes", name: "a", peer: "A", holders: "a b c d*", wanted: "b c d", want: step{kind: stepNone}},
		{desc: "leaving member removes itself", name: "a", peer: "A", holders: "a b c d", wanted: "b c d", want: step{stepRemoveSelf, 1}},
		{desc: "first desired voter removes a departed node", name: "b", peer: "B", holders: "a b c d",
			wanted: "b c d", known: "b c d", want: step{stepRemovePeer, 1}},
		{desc: "any voter does if all are leaving", name: "b", peer: "B", holders: "a b c", wanted: "d e f", known: "b c d e f", want: step{stepRemovePeer, 1}},
		{desc: "a leaving voter outlasts a revoked one", name: "b", peer: "B", holders: "a b c", wanted: "a", known: "a b", want: step{kind: stepNone}},
		{desc: "other voters do not remove it", name: "c", peer: "C", holders: "a b c d", wanted: "b c d", known: "b c d", want: step{kind: stepNone}},
	} {
		t.Run(c.desc, func(t *testing.T) {
			var peers []peer
			for i, word := range strings.Fields(c.holders) {
				name := strings.TrimRight(word, "*?")
				h := peer{id: uint64(i + 1), name: name, peerURL: "http://" + name + ".t@here:1", learner: name != word}
				if !strings.HasSuffix(word, "?") {
					h.clientURL = h.peerURL
				}
				peers = append(peers, h)
			}
			if len(c.peer) == 1 {
				c.peer = "http://" + c.name + ".t@here:1"
			}
			known := func(name string) bool { return c.known == "" || slices.Contains(strings.Fields(c.known), name) }
			c.at.peerURL, c.at.running = c.peer, c.peer != "" && !c.stopped
			require.Equal(t, c.want, nextStep(c.name, c.at, peers, strings.Fields(c.wanted), known))
		})
	}
}

// reconcileUntil calls Reconcile on the stores until done accepts etcd's member list.
func reconcileUntil(t *testing.T, stores []*Store, staying string, done func([]peer) bool) {
	t.Helper()
	require.Eventually(t, func() bool {
		for _, s := range stores {
			endpoints, err := s.Reconcile(t.Context(), nodesNamed(strings.Fields(staying)), func(string) bool { return true })
			if err != nil {
				t.Log(err) // expected while a learner lags or a member is new
			} else if len(endpoints) > 0 {
				s.setEndpoints(endpoints) // a real node gets these from the topology
			}
		}
		peers, err := stores[0].listPeers(t.Context())
		return err == nil && done(peers)
	}, time.Minute, 100*time.Millisecond)
}

// newTrio returns the stores of the voters a, b and c. It checks that etcd never rests at two
// voters on the way.
func newTrio(t *testing.T) []*Store {
	a := open(t, Options{Dir: t.TempDir(), Name: "a"})
	_, err := a.Update(t.Context(), topology(1), 0)
	require.NoError(t, err)
	stores := []*Store{a}
	for _, name := range []string{"c", "b"} {
		stores = append(stores, open(t, Options{Dir: t.TempDir(), Name: name, Seeds: a.Endpoints()}))
	}
	voters := 1
	reconcileUntil(t, stores, "a b c", func(peers []peer) bool {
		voters = len(peers) - len(learnersOf(peers))
		return voters > 1
	})
	require.Equal(t, 3, voters)
	return stores
}

// TestMembersMove grows etcd from one member to three, then replaces the first member. The stored
// topology must survive.
func TestMembersMove(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	stores := newTrio(t)
	a := stores[0]
	stores = append(stores, open(t, Options{Dir: t.TempDir(), Name: "d", Seeds: a.Endpoints()}))
	reconcileUntil(t, stores, "b c d", func(peers []peer) bool {
		return len(peers) == 3 && !slices.ContainsFunc(peers, func(h peer) bool { return h.learner || h.name == "a" })
	})
	require.Nil(t, a.member)
	require.False(t, HasMember(a.options.Dir))
	for _, s := range stores {
		got, _, err := s.Load(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 1, got.Epoch)
	}
}

// pair is two nodes. Node a always runs an etcd member, and node b joins and leaves.
type pair struct {
	t    *testing.T
	a, b *Store
}

func newPair(t *testing.T) *pair {
	p := &pair{t: t, a: open(t, Options{Dir: t.TempDir(), Name: "a"})}
	_, err := p.a.Update(t.Context(), topology(1), 0)
	require.NoError(t, err)
	p.b = open(t, Options{Dir: t.TempDir(), Name: "b", Seeds: p.a.Endpoints()})
	return p
}

// restart closes b in its current state and opens it again.
func (p *pair) restart() {
	p.t.Helper()
	require.NoError(p.t, p.b.Close())
	p.b = open(p.t, p.b.options)
}

// reconcileUntil calls Reconcile on b until b is a learner, a voter or no member, as requested.
func (p *pair) reconcileUntil(member, votes bool) {
	p.t.Helper()
	staying := []string{"a"}
	if member {
		staying = []string{"a", "b", "x"} // with only two nodes, just one would be a member
	}
	if votes {
		staying = []string{"b"} // b is to replace a, which never gets to leave
	}
	require.Eventually(p.t, func() bool {
		list, err := p.a.listPeers(p.t.Context())
		if err == nil && len(list) <= 2 {
			i := slices.IndexFunc(list, func(h peer) bool { return h.name == "b" && h.clientURL != "" })
			if (member && i >= 0 && list[i].learner != votes) || (!member && len(list) == 1 && !HasMember(p.b.options.Dir)) {
				return true
			}
		}
		if _, err := p.b.Reconcile(p.t.Context(), nodesNamed(staying), func(string) bool { return true }); err != nil {
			p.t.Log(err)
		}
		return false
	}, time.Minute, 100*time.Millisecond)
}

var errInjected = errors.New("injected failure")

// failAfter makes b's membership change fail after the given step. The returned function reports
// whether that step was reached.
func (p *pair) failAfter(step int) (was func() bool) {
	done := 0
	p.b.afterStep = func() error {
		done++
		if done == step {
			return errInjected
		}
		return nil
	}
	return func() bool { return done >= step }
}

// TestStatusOfRemovedMember checks that a node survives the panic that etcd raises when a removed
// member receives a Status request.
func TestStatusOfRemovedMember(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	p := newPair(t)
	p.reconcileUntil(true, true)
	list, err := p.a.listPeers(t.Context())
	require.NoError(t, err)
	b := list[slices.IndexFunc(list, func(h peer) bool { return h.name == "b" })]
	member := p.b.member
	// Etcd refuses until the members have been connected for a few seconds.
	require.Eventually(t, func() bool {
		_, err = p.a.client.MemberRemove(t.Context(), b.id)
		return err == nil
	}, time.Minute, 100*time.Millisecond)
	panicked := false
	require.Eventually(t, func() bool {
		err := p.b.ping(t.Context(), b)
		panicked = panicked || (err != nil && strings.Contains(err.Error(), "failed to find local ID"))
		return panicked || member.stopped()
	}, time.Minute, time.Millisecond)
	t.Log("Status arrived between the member's removal and its shutdown:", panicked)
	_, err = recoverPanic(t.Context(), nil, nil, func(context.Context, any) (any, error) { panic("why") })
	require.ErrorContains(t, err, "why")
}

// TestCrashWhileJoining crashes a node after each step of joining etcd. After a restart the node
// must end up with exactly one member.
func TestCrashWhileJoining(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	for step := 1; ; step++ {
		was := p.failAfter(step)
		_, err := p.b.Reconcile(t.Context(), nodesNamed([]string{"a", "b", "x"}), func(string) bool { return true })
		if !was() {
			require.NoError(t, err)
			require.Greater(t, step, 6)
			return
		}
		require.ErrorIs(t, err, errInjected)
		p.restart()
		p.reconcileUntil(true, false)
		require.NoFileExists(t, filepath.Join(p.b.options.Dir, pendingMemberFile))
		p.reconcileUntil(false, false)
		require.NoDirExists(t, filepath.Join(p.b.options.Dir, etcdDataDir))
	}
}

// TestCrashWhileLeaving crashes a node after each step of leaving etcd. The node must restart,
// finish leaving, and be able to join again.
func TestCrashWhileLeaving(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	p := newPair(t)
	for step := 1; step <= 4; step++ {
		p.reconcileUntil(true, step == 1) // a voter the first time, and a learner afterwards
		was := p.failAfter(step)
		require.Eventually(t, func() bool {
			_, err := p.b.Reconcile(t.Context(), nodesNamed([]string{"a"}), func(string) bool { return true })
			return errors.Is(err, errInjected)
		}, time.Minute, 100*time.Millisecond)
		require.True(t, was())
		p.restart()
		p.reconcileUntil(false, false)
	}
	p.reconcileUntil(true, false)
	require.NotNil(t, p.b.member)
}

// awaitNewMember calls Reconcile on b until b runs a member with an ID other than the given one.
func (p *pair) awaitNewMember(member types.ID) {
	p.t.Helper()
	require.Eventually(p.t, func() bool {
		_, err := p.b.Reconcile(p.t.Context(), nodesNamed([]string{"a", "b", "x"}), func(string) bool { return true })
		return err == nil && p.b.member != nil && p.b.member.etcd.MemberID() != member
	}, time.Minute, 100*time.Millisecond)
}

// TestDataMissing checks that a member does not restart under its old identity if its data is
// missing or its member file is corrupt.
func TestDataMissing(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	p.reconcileUntil(true, false)
	first := p.b.member.etcd.MemberID()
	require.NoError(t, p.b.Close())
	require.NoError(t, os.RemoveAll(filepath.Join(p.b.options.Dir, etcdDataDir)))
	p.b = open(t, p.b.options)
	require.Nil(t, p.b.member, "the member must not run until it has been added again")
	p.awaitNewMember(first)

	second := p.b.member.etcd.MemberID()
	require.NoError(t, p.b.Close())
	require.NoError(t, os.WriteFile(filepath.Join(p.b.options.Dir, memberFile), []byte("{"), 0o600))
	p.b = open(t, p.b.options)
	p.awaitNewMember(second)

	dir := p.a.options.Dir
	require.NoError(t, p.b.Close())
	require.NoError(t, p.a.Close())

	// A member that has never had a quorum must still close.
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	alone, err := Open(ctx, p.b.options)
	require.NoError(t, err)
	require.NotNil(t, alone.member)
	require.NoError(t, alone.Close())

	require.NoError(t, os.RemoveAll(filepath.Join(dir, etcdDataDir)))
	_, err = Open(t.Context(), Options{Dir: dir, Name: "a"})
	require.ErrorIs(t, err, errDataMissing)
}

// TestJoiningFollowsTopology replaces a voter between two calls of Reconcile.
func TestJoiningFollowsTopology(t *testing.T) {
	h, s := &Handle{}, &Store{options: Options{Name: "n4"}}
	h.current.Store(&generation{Store: s})
	s.peerNames.Store(&[]string{"n1", "n2", "n3"})
	members, eligible := []core.Member{{Name: "n1"}, {Name: "n2"}, {Name: "n3"}, {Name: "n4"}}, func(string) bool { return true }
	require.False(t, h.Joining(members, eligible))
	require.True(t, h.Joining(members[1:], eligible))
}
