package demo

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/cambiumdb/cambium/distrib/api"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// fakeCluster is an in-process cluster. Its nodes detect failures and deliver hints instantly, and
// every node stores every key.
type fakeCluster struct {
	mu    sync.Mutex
	nodes []*fakeNode
	conns []*grpc.ClientConn
	// lostRequest and lostReply make the next write end with the outcome UNKNOWN, before and after
	// it is applied.
	lostRequest, lostReply bool
}

type fakeNode struct {
	api.UnimplementedKVServer
	api.UnimplementedClusterServer
	cluster *fakeCluster
	nodeInfo
	id      uint64
	epoch   uint64
	records map[string]fakeRecord
	hints   map[uint64]map[string]fakeRecord
	dirty   uint64 // number of dirty ranges to report
}

func newFake(t *testing.T, count int) *fakeCluster {
	f := &fakeCluster{}
	for i := range count {
		n := &fakeNode{
			cluster: f,
			id:      uint64(i + 1),
			epoch:   1 << 32,
			nodeInfo: nodeInfo{
				Name:  fmt.Sprintf("n%d", i+1),
				State: proc.Running,
				GRPC:  fmt.Sprintf("127.0.0.1:%d", 7001+i),
				HTTP:  fmt.Sprintf("127.0.0.1:%d", 8001+i),
				RESP:  fmt.Sprintf("127.0.0.1:%d", 9001+i),
			},
			records: map[string]fakeRecord{},
			hints:   map[uint64]map[string]fakeRecord{},
		}
		listener, server := testenv.NewMemListener(bufconn.Listen(1<<20)), grpc.NewServer()
		api.RegisterKVServer(server, n)
		api.RegisterClusterServer(server, n)
		go func() { _ = server.Serve(listener) }()
		conn, err := grpc.NewClient("passthrough:///node", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(listener.Dial))
		require.NoError(t, err)
		t.Cleanup(func() {
			_ = conn.Close()
			server.Stop()
		})
		f.nodes, f.conns = append(f.nodes, n), append(f.conns, conn)
	}
	return f
}

func (f *fakeCluster) List() (list []nodeInfo) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, n := range f.nodes {
		list = append(list, n.nodeInfo)
	}
	return list
}

func (f *fakeCluster) Conn(node int) (grpc.ClientConnInterface, error) { return f.conns[node-1], nil }

// set moves a node to state to. It fails unless the node is in one of the states from.
func (f *fakeCluster) set(node int, to proc.State, from ...proc.State) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := f.nodes[node-1]
	if !slices.Contains(from, n.State) {
		return fmt.Errorf("%s is %s", n.Name, n.State)
	}
	n.State = to
	if to == proc.Running && from[0] != proc.Paused {
		n.epoch += 1 << 32
	}
	f.deliverHints()
	return nil
}

func (f *fakeCluster) Kill(node int) error {
	return f.set(node, proc.Killed, proc.Running, proc.Paused)
}
func (f *fakeCluster) Pause(node int) error { return f.set(node, proc.Paused, proc.Running) }
func (f *fakeCluster) Stop(_ context.Context, node int) error {
	return f.set(node, proc.Stopped, proc.Running)
}
func (f *fakeCluster) Start(_ context.Context, node int) error {
	return f.set(node, proc.Running, proc.Killed, proc.Stopped)
}
func (f *fakeCluster) Resume(_ context.Context, node int) error {
	return f.set(node, proc.Running, proc.Paused)
}
func (f *fakeCluster) Slow(_ context.Context, node int, by time.Duration) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.nodes[node-1].Delay = by
	return nil
}

func (f *fakeCluster) Partition(_ context.Context, sides [][]int) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for i, n := range f.nodes {
		n.Side = max(0, slices.IndexFunc(sides, func(side []int) bool { return slices.Contains(side, i+1) }))
		n.DropTo = nil
	}
	f.deliverHints()
	return nil
}

func (f *fakeCluster) Cut(_ context.Context, from, to []int) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, n := range from {
		for _, other := range to {
			f.nodes[n-1].DropTo = append(f.nodes[n-1].DropTo, f.nodes[other-1].Name)
		}
	}
	return nil
}

// deliverHints delivers the hints whose targets are reachable.
func (f *fakeCluster) deliverHints() {
	for _, n := range f.nodes {
		for target, records := range n.hints {
			if to := f.nodes[target-1]; connected(n.nodeInfo, to.nodeInfo) {
				for key, r := range records {
					to.records[key] = to.records[key].merge(r...)
				}
				delete(n.hints, target)
			}
		}
	}
}

func (n *fakeNode) write(key []byte, v fakeVersion, context []byte, op writeOp, level *api.Level) (*api.PutResponse, error) {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	linearizable := level.GetConsistency() == api.Consistency_LINEARIZABLE
	if (len(op.id) > 0) != linearizable || (op.since != 0) != linearizable {
		return nil, status.Error(codes.InvalidArgument, "op_id and since must be set if and only if the write is linearizable")
	}
	lostRequest, lostReply := n.cluster.lostRequest, n.cluster.lostReply
	n.cluster.lostRequest, n.cluster.lostReply = false, false
	if lostRequest {
		return nil, status.Error(codes.DeadlineExceeded, "timeout")
	}
	var err error
	if v.past, err = decodeHistory(context); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	k, node, epoch := string(key), n.id, n.epoch
	if len(context) == 0 {
		v.past = n.records[k].history()
	}
	if linearizable {
		if err := n.checkMajority(); err != nil {
			return nil, err
		}
		if slices.ContainsFunc(n.records[k], func(s fakeVersion) bool { return !slices.Contains(v.past, s.dot) }) {
			siblings, now := n.read(k)
			return nil, failureStatus(codes.Aborted, &api.Failure{
				Reason: api.ReasonMismatch, Outcome: api.Failure_FAILED, Current: &api.GetResponse{Siblings: siblings, Context: now},
			})
		}
		node, epoch = 0, 1
	}
	v.dot = fakeDot{node, epoch, n.records[k].nextCounter(node, epoch, v.past), hex.EncodeToString(op.id)}
	failure := &api.Failure{Reason: api.ReasonUnavailable, Outcome: api.Failure_UNKNOWN}
	acknowledged := 0
	for _, m := range n.cluster.nodes {
		state := &api.ReplicaState{Node: m.Name, State: "acknowledged"}
		failure.Replicas = append(failure.Replicas, state)
		if m == n || connected(n.nodeInfo, m.nodeInfo) {
			acknowledged++
			m.records[k] = m.records[k].merge(v)
			continue
		}
		state.State = "down"
		if n.hints[m.id] == nil {
			n.hints[m.id] = map[string]fakeRecord{}
		}
		n.hints[m.id][k] = n.hints[m.id][k].merge(v)
	}
	if acknowledged < requiredAcks(level, len(n.cluster.nodes)) {
		return nil, failureStatus(codes.Unknown, failure)
	}
	if lostReply {
		return nil, status.Error(codes.DeadlineExceeded, "timeout")
	}
	return &api.PutResponse{Context: fakeRecord{v}.history().encode(), Siblings: uint32(len(n.records[k]))}, nil
}

func failureStatus(code codes.Code, f *api.Failure) error {
	refused, err := status.New(code, "too few").WithDetails(f)
	return errors.Join(refused.Err(), err)
}

// checkMajority returns an error if the node cannot reach a majority.
func (n *fakeNode) checkMajority() error {
	f, reached := &api.Failure{Reason: api.ReasonUnavailable, Outcome: api.Failure_FAILED}, 0
	for _, m := range n.cluster.nodes {
		state := "down"
		if m == n || connected(n.nodeInfo, m.nodeInfo) {
			reached++
			state = "reachable"
		}
		f.Replicas = append(f.Replicas, &api.ReplicaState{Node: m.Name, State: state})
	}
	if reached > len(n.cluster.nodes)/2 {
		return nil
	}
	return failureStatus(codes.Unavailable, f)
}

// fakeKey returns the stored key. Only Put and Scan support namespaces.
func fakeKey(namespace string, key []byte) []byte {
	if namespace == "" {
		return key
	}
	return append([]byte{0}, key...)
}

func (n *fakeNode) CreateNamespace(_ context.Context, r *api.Namespace) (*api.Namespace, error) {
	return r, nil
}

func (n *fakeNode) Watch(stream grpc.BidiStreamingServer[api.WatchRequest, api.WatchResponse]) error {
	r, err := stream.Recv()
	for err == nil {
		var a *api.GetResponse
		a, err = n.Get(stream.Context(), &api.GetRequest{Key: r.GetKey()})
		if err == nil && api.WatchTag(r.GetKey(), a.GetSiblings()) != r.GetTag() {
			return stream.Send(&api.WatchResponse{Id: r.GetId()})
		}
		time.Sleep(10 * time.Millisecond)
		err = errors.Join(err, stream.Send(&api.WatchResponse{}))
	}
	return err
}

func (n *fakeNode) Put(_ context.Context, r *api.PutRequest) (*api.PutResponse, error) {
	v := fakeVersion{value: r.GetValue()}
	if r.GetTtlMs() > 0 {
		v.expiresMs = time.Now().UnixMilli() + int64(r.GetTtlMs())
	}
	return n.write(fakeKey(r.GetNamespace(), r.GetKey()), v, r.GetContext(), writeOp{r.GetOpId(), r.GetSince()}, r.GetLevel())
}

func (n *fakeNode) Delete(_ context.Context, r *api.DeleteRequest) (*api.PutResponse, error) {
	return n.write(r.GetKey(), fakeVersion{deleted: true}, r.GetContext(), writeOp{r.GetOpId(), r.GetSince()}, r.GetLevel())
}

func (n *fakeNode) CompareAndSwap(_ context.Context, r *api.CompareAndSwapRequest) (*api.CompareAndSwapResponse, error) {
	n.cluster.mu.Lock()
	record := n.records[string(r.GetKey())]
	n.cluster.mu.Unlock()
	swap := (r.GetExpectAbsent() && len(record) == 0) || (len(record) == 1 && r.GetExpect() != nil && string(record[0].value) == string(r.GetExpectValue()))
	if swap {
		if _, err := n.write(r.GetKey(), fakeVersion{value: r.GetValue()}, record.history().encode(),
			writeOp{r.GetOpId(), r.GetSince()}, &api.Level{Consistency: api.Consistency_LINEARIZABLE}); err != nil {
			return nil, err
		}
	}
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	if err := n.checkMajority(); err != nil {
		return nil, err
	}
	siblings, context := n.read(string(r.GetKey()))
	return &api.CompareAndSwapResponse{Swapped: swap, Current: &api.GetResponse{Siblings: siblings, Context: context}}, nil
}

func (n *fakeNode) Get(_ context.Context, r *api.GetRequest) (*api.GetResponse, error) {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	answered := 0
	for _, m := range n.cluster.nodes {
		if m == n || connected(n.nodeInfo, m.nodeInfo) {
			answered++
		}
	}
	if answered < requiredAcks(r.GetLevel(), len(n.cluster.nodes)) {
		return nil, status.Error(codes.Unavailable, "too few nodes answered")
	}
	siblings, context := n.read(string(r.GetKey()))
	return &api.GetResponse{Siblings: siblings, Context: context}, nil
}

func (n *fakeNode) read(key string) (siblings []*api.Sibling, context []byte) {
	record := n.records[key]
	for _, v := range record {
		s := &api.Sibling{
			Value:     v.value,
			Deleted:   v.deleted,
			ExpiresMs: v.expiresMs,
			Dot:       &api.Dot{Node: v.dot.Node, ActorEpoch: v.dot.Epoch, Counter: v.dot.Counter},
		}
		if len(record) > 1 { // like a real node, omit the clock of a lone value
			s.Past = v.past.clock()
		}
		siblings = append(siblings, s)
	}
	return siblings, record.history().encode()
}

func (n *fakeNode) Scan(r *api.ScanRequest, stream grpc.ServerStreamingServer[api.ScanResponse]) error {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	var keys []string
	for key := range n.records {
		if strings.HasPrefix(key, string(fakeKey(r.GetNamespace(), r.GetPrefix()))) {
			keys = append(keys, key)
		}
	}
	slices.SortFunc(keys, func(a, b string) int {
		if r.GetNamespace() != "" {
			return strings.Compare(a, b)
		}
		x, y := md5.Sum([]byte(a)), md5.Sum([]byte(b)) // ring order
		return bytes.Compare(x[:], y[:])
	})
	for _, key := range keys {
		siblings, context := n.read(key)
		entry := &api.ScanEntry{Key: []byte(strings.TrimPrefix(key, "\x00")), Siblings: siblings, Context: context}
		if err := stream.Send(&api.ScanResponse{Entries: []*api.ScanEntry{entry}}); err != nil {
			return err
		}
	}
	return nil
}

func (n *fakeNode) OpStatus(_ context.Context, r *api.OpStatusRequest) (*api.OpStatusResponse, error) {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	if slices.ContainsFunc(n.records[string(r.GetKey())].history(), func(d fakeDot) bool { return d.Op == hex.EncodeToString(r.GetOpId()) }) {
		return &api.OpStatusResponse{Status: api.OpStatusResponse_COMMITTED}, nil
	}
	return &api.OpStatusResponse{Status: api.OpStatusResponse_ABORTED}, nil
}

func (n *fakeNode) members() (list []*api.Member) {
	for _, m := range n.cluster.nodes {
		list = append(list, &api.Member{Id: m.id, Name: m.Name})
	}
	return list
}

func (n *fakeNode) Ring(context.Context, *api.RingRequest) (*api.RingResponse, error) {
	return &api.RingResponse{Replicas: 3, Members: n.members()}, nil
}

func (n *fakeNode) Where(_ context.Context, _ *api.WhereRequest) (*api.WhereResponse, error) {
	// This is the order that a real three-node ring gives the key "color", which the tour shows.
	members := n.members()
	slices.Reverse(members)
	owners := min(3, len(members))
	return &api.WhereResponse{Owners: members[:owners], Fallbacks: members[owners:]}, nil
}

func (n *fakeNode) Hints(context.Context, *api.HintsRequest) (*api.HintsResponse, error) {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	r := &api.HintsResponse{}
	for target := range n.hints {
		r.Hints = append(r.Hints, &api.HintStats{Node: n.Name, Target: n.cluster.nodes[target-1].Name, Bytes: 1})
	}
	return r, nil
}

func (n *fakeNode) Status(context.Context, *api.StatusRequest) (*api.StatusResponse, error) {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	r := &api.StatusResponse{DirtySlots: n.dirty}
	for _, m := range n.cluster.nodes {
		state := "down"
		if m == n || connected(n.nodeInfo, m.nodeInfo) {
			state = "up"
		}
		r.Members = append(r.Members, &api.MemberState{Member: &api.Member{Id: m.id, Name: m.Name}, State: state})
	}
	return r, nil
}

func (f *fakeCluster) StartAll(ctx context.Context) (err error) {
	for i, n := range f.List() {
		if !n.State.Alive() {
			err = errors.Join(err, f.Start(ctx, i+1))
		}
	}
	return err
}
