package main

import (
	"context"
	"fmt"
	"net"
	"strings"

	"github.com/rogpeppe/go-internal/testscript"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
)

// fakeNode returns canned responses. They cover states that a real cluster only passes through,
// such as a rebalance in progress or a write with an unknown outcome.
type fakeNode struct {
	api.UnimplementedClusterServer
	api.UnimplementedKVServer
	self    *api.Member
	members []*api.Member
}

// cmdFakeCluster implements the script command "fakecluster". It starts three fake nodes and sets
// $FAKE to their addresses.
func cmdFakeCluster(ts *testscript.TestScript, _ bool, _ []string) {
	var members []*api.Member
	var listeners []net.Listener
	var addrs []string
	for id := uint64(1); id <= 3; id++ {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		ts.Check(err)
		listeners, addrs = append(listeners, l), append(addrs, l.Addr().String())
		members = append(members, &api.Member{Id: id, Name: fmt.Sprintf("n%d", id), Addr: l.Addr().String(), Incarnation: 1})
	}
	for i, l := range listeners {
		n := &fakeNode{self: members[i], members: members}
		server := grpc.NewServer()
		api.RegisterClusterServer(server, n)
		api.RegisterKVServer(server, n)
		ts.Defer(server.Stop)
		go server.Serve(l)
	}
	ts.Setenv("FAKE", strings.Join(addrs, ","))
}

// cmdEmptyServer implements the script command "emptyserver". It starts a gRPC server without
// services and sets $EMPTY to its address.
func cmdEmptyServer(ts *testscript.TestScript, _ bool, _ []string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	ts.Check(err)
	server := grpc.NewServer()
	ts.Defer(server.Stop)
	go server.Serve(l)
	ts.Setenv("EMPTY", l.Addr().String())
}

// Session issues the ticket "ticket" for every reservation, and fails every write with the outcome
// UNKNOWN. The failure includes a suggestion if the value is "suggest". Other tickets are expired.
// A put of the value "fallback" succeeds on a fallback, and a status query finds no majority.
func (n *fakeNode) Session(stream grpc.BidiStreamingServer[api.SessionRequest, api.SessionResponse]) error {
	if err := stream.SendHeader(nil); err != nil {
		return err
	}
	for {
		r, err := stream.Recv()
		if err != nil {
			return err
		}
		requests := r.GetBatch().GetRequests()
		if requests == nil {
			requests = []*api.SessionRequest{r}
		}
		for _, r := range requests {
			if err := stream.Send(fakeResponse(r)); err != nil {
				return err
			}
		}
	}
}

func fakeResponse(r *api.SessionRequest) *api.SessionResponse {
	if r.GetReserve() != nil {
		return &api.SessionResponse{Id: r.GetId(), Result: &api.SessionResponse_Reserve{Reserve: &api.ReserveResponse{Ticket: []byte("ticket")}}}
	}
	if r.GetOpStatus() != nil || r.GetTxnStatus() != nil {
		f := &api.Failure{
			Code: uint32(codes.Unavailable), Reason: api.ReasonUnavailable, Outcome: api.Failure_FAILED,
			Message: "op-status: too few replicas answered; outcome FAILED",
		}
		return &api.SessionResponse{Id: r.GetId(), Result: &api.SessionResponse_Failure{Failure: f}}
	}
	put := r.GetPut()
	if string(put.GetValue()) == "fallback" {
		m := &api.PutResponse{Siblings: 1, Acknowledged: []*api.Ack{{Node: "n1"}, {Node: "n4", FallbackFor: "n2"}}}
		return &api.SessionResponse{Id: r.GetId(), Result: &api.SessionResponse_Put{Put: m}}
	}
	f := &api.Failure{
		Code: uint32(codes.Unknown), Reason: api.ReasonUnavailable, Outcome: api.Failure_UNKNOWN,
		Message: fmt.Sprintf("put %q: too few replicas answered; outcome UNKNOWN", put.GetKey()),
	}
	if string(put.GetValue()) == "suggest" {
		f.Suggestion = fmt.Sprintf("kvctl resolve %s --op %x --since %d", put.GetKey(), put.GetOpId(), put.GetSince())
	}
	if ticket := string(put.GetTicket()); ticket != "" && ticket != "ticket" {
		f.Code, f.Reason, f.Outcome = uint32(codes.FailedPrecondition), api.ReasonTicketExpired, api.Failure_FAILED
	}
	return &api.SessionResponse{Id: r.GetId(), Result: &api.SessionResponse_Failure{Failure: f}}
}

func (n *fakeNode) Ring(context.Context, *api.RingRequest) (*api.RingResponse, error) {
	return &api.RingResponse{ClusterId: "c1", Epoch: 4, Replicas: 3, Vnodes: 160, Members: n.members, Node: n.self.Name}, nil
}

func (n *fakeNode) Status(ctx context.Context, _ *api.StatusRequest) (*api.StatusResponse, error) {
	ring, err := n.Ring(ctx, nil)
	s := &api.StatusResponse{
		Ring: ring, Self: n.self, Metadata: "reachable", DirtySlots: 7, ClusterVersion: 11,
		Problems: []*api.Problem{
			{Kind: "node_down", Severity: "warning", Node: "n3", Detail: "the node is down", Remedy: "start it"},
			{Kind: "mixed_versions", Severity: "notice", Detail: "an earlier release runs on n1", Remedy: "finish the upgrade"},
		},
		Members: []*api.MemberState{
			{State: "up", SinceMs: 60_000},
			{State: "up", Clock: &api.ClockState{OffsetUs: 45_000_400, UncertaintyUs: 250, Skewed: true}},
			{State: "down", SinceMs: 60_000, Reason: "3 probes failed", Release: "1.2.0", Versions: "11-12"},
		},
		Hints: []*api.HintStats{
			{Node: "n1", Target: "n3", Bytes: 2048, OldestMs: 1_000, State: "waiting", Stored: 9, Delivered: 4, Rejected: 2},
		},
		Copies: []*api.Copy{
			{Node: "n4", Kind: "stream", BytesDone: 1024, BytesTotal: 4096, BytesPerSecond: 32, SecondsLeft: 96},
			{Node: "n2", Kind: "rebuild"},
		},
		Transition: &api.TransitionStatus{
			Id: "p1", Stage: "stream", Owner: "n2", Changes: []string{"join n4"},
			BytesPlanned: 4096, BytesMoved: 1024, KeysMoved: 9, Waiting: []string{"n3"},
		},
	}
	for i, m := range s.Members {
		m.Member, m.Epoch, m.DataBytes, m.HintBytes, m.Share = n.members[i], 4, 3<<20, 2048, 0.334
	}
	return s, err
}

// Where never answers.
func (n *fakeNode) Where(ctx context.Context, _ *api.WhereRequest) (*api.WhereResponse, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// Hints fails on n2.
func (n *fakeNode) Hints(context.Context, *api.HintsRequest) (*api.HintsResponse, error) {
	if n.self.Id == 2 {
		return nil, status.Error(codes.Unavailable, "the node is starting")
	}
	return &api.HintsResponse{Hints: []*api.HintStats{
		{Node: n.self.Name, Target: "n2", Bytes: 1024 * n.self.Id, OldestMs: 60_000, State: "draining"},
	}}, nil
}

func (n *fakeNode) Repair(r *api.RepairRequest, stream grpc.ServerStreamingServer[api.RepairProgress]) error {
	total := uint64(1) // in each of kvctl's two rounds
	if r.GetAll() {
		total = 480
	}
	for done := uint64(1); done <= total; done++ {
		progress := &api.RepairProgress{Ranges: done, TotalRanges: total, Compared: 16 * done, Listed: n.self.Id, Sent: n.self.Id}
		if err := stream.Send(progress); err != nil {
			return err
		}
	}
	return nil
}

// Plan echoes the requested changes in the plan's notes. It rejects a change to node n9.
func (n *fakeNode) Plan(_ context.Context, r *api.PlanRequest) (*api.PlanResponse, error) {
	m := &api.PlanResponse{
		Id: "p1", Epoch: 4, Bytes: 1 << 20, Ranges: 40, Seconds: 1.5,
		Moves: []*api.PlannedMove{{From: "n1", To: "n4", Ranges: 40, Bytes: 1 << 20}},
	}
	for _, c := range r.GetChanges() {
		if c.GetNode() == "n9" {
			return nil, status.Error(codes.InvalidArgument, "there is no node n9")
		}
		m.Notes = append(m.Notes, fmt.Sprintf("%s %s %s %v", c.GetKind(), c.GetNode(), c.GetReplacement(), c.GetWeight()))
	}
	return m, nil
}

// Commit accepts the plan p1, and the plan "aborted", which has left no trace in the status.
func (n *fakeNode) Commit(_ context.Context, r *api.CommitRequest) (*api.CommitResponse, error) {
	if r.GetId() == "aborted" {
		return &api.CommitResponse{Epoch: 4}, nil
	}
	if r.GetId() != "p1" {
		return nil, status.Errorf(codes.NotFound, "there is no plan %q", r.GetId())
	}
	return &api.CommitResponse{Epoch: 5}, nil
}

// DropNamespace succeeds without the confirmation of two nodes.
func (n *fakeNode) DropNamespace(context.Context, *api.DropNamespaceRequest) (*api.DropNamespaceResponse, error) {
	return &api.DropNamespaceResponse{Unconfirmed: []string{"n2", "n3"}}, nil
}
