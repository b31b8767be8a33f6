package transport

import (
	"fmt"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// fakeNode is a Node and an Observer in cluster c. It knows only the address of node 2.
type fakeNode struct {
	self        Identity
	versions    version.Window
	addr        string
	epoch       atomic.Uint64
	onPeerEpoch func(epoch uint64)
	admit       func(from, epoch uint64) (release func(), err error)
	hear        func(from uint64, sent core.NodeTime, event string)
}

func newFakeNode(id uint64, addr string) *fakeNode {
	return &fakeNode{
		self: Identity{"c", id, fmt.Sprint("n", id), 1}, versions: version.Supported(), addr: addr,
		onPeerEpoch: func(uint64) {},
		admit:       func(uint64, uint64) (func(), error) { return func() {}, nil },
		hear:        func(uint64, core.NodeTime, string) {},
	}
}

// serverOptions returns the options of node 2.
func serverOptions(h Handler) ServerOptions {
	n := newFakeNode(2, "")
	return ServerOptions{Node: n, Handler: h, Observer: n}
}

// fake returns the fakeNode that a test has put into its options.
func fake(n Node) *fakeNode { return n.(*fakeNode) }

func (n *fakeNode) Identity() Identity                       { return n.self }
func (n *fakeNode) Versions() version.Window                 { return n.versions }
func (n *fakeNode) AddrOf(id uint64) (string, bool)          { return n.addr, id == 2 }
func (n *fakeNode) NameOf(id uint64) string                  { return fmt.Sprint("n", id) }
func (n *fakeNode) OldestEpoch() uint64                      { return n.epoch.Load() }
func (n *fakeNode) OnPeerEpoch(epoch uint64)                 { n.onPeerEpoch(epoch) }
func (n *fakeNode) Admit(from, epoch uint64) (func(), error) { return n.admit(from, epoch) }
func (n *fakeNode) AnswerClock() core.ClockReply             { return core.ClockReply{} }
func (n *fakeNode) OnLearn(uint64, core.NodeTime, []byte)    {}

func (n *fakeNode) OnWrite(from uint64, sent core.NodeTime, key []byte) {
	n.hear(from, sent, string(key))
}

func (n *fakeNode) OnRangeHashes(from uint64, sent core.NodeTime, r *core.RangeHashesRequest) {
	n.hear(from, sent, fmt.Sprint(r.Last))
}
