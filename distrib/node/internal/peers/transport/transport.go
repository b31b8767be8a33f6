// Package transport carries the requests of core.Transport between nodes, over gRPC.
//
//	server := transport.NewServer(transport.ServerOptions{Node: node, Handler: h, Observer: o})
//	server.Register(grpcServer)
//	client := transport.NewClient(transport.ClientOptions{Node: node, Local: h})
//	reply, err := client.Read(ctx, 2, &core.ReadRequest{Key: key})
//
// A client keeps a bidirectional stream to each node that it calls. Each side of a stream has a
// single writer, which sends all queued frames as one gRPC message, so a busy stream spreads the
// cost of a message over many requests. Replies may arrive in any order. A frame larger than 64 KiB
// is split into chunks, which alternate with batches of small frames.
//
// Transfers (see core.WithTransfer) use a second connection, so that the requests of clients do not
// queue behind them. progress.go describes the timeouts on a slow link.
//
// A request is delivered at most once. The client never sends it again, not even on a new stream.
// A second delivery could apply a forwarded operation that was reported as failed.
//
// Client, Server and Faults are safe for concurrent use.
//
// # Errors
//
// An error matches core.ErrRefused only if the request was not executed and never will be: the node
// was unreachable, the stream broke before the request was written to it, or the node itself
// refused. After any other error, the request may have been executed or may still be. An error from
// a remote Handler still matches, with errors.Is, the sentinel errors listed in errors.go.
//
// # Wire format
//
// A stream opens with a handshake in gRPC metadata. The client offers its window of protocol
// versions, and the server answers with the highest one that both support, or refuses the stream.
// All versions so far have the same frames.
//
// A Batch message (see peer.proto) contains a sequence of frames. The length is big-endian and
// counts the bytes that follow it. The id and arg fields are uvarints.
//
//	frame = length:4 ‖ kind:1 ‖ id ‖ arg ‖ body
//
// The meaning of the fields depends on the kind:
//
//   - Request (kindReserve to kindMergePage). The id is the send time in microseconds since the
//     client started, or the previous id plus one if that is larger. The arg is the timeout in
//     microseconds, or 0 for none.
//   - Reply. The id is that of the request.
//   - Failure. The id is that of the request, and the arg is the suggested retry delay in
//     milliseconds. The body is a bit mask of sentinel errors, followed by the message.
//   - Ping and pong. These have no body. A pong with an arg acknowledges a message of that size,
//     and has the id of the frame that is arriving. A client may ignore both fields.
//   - Chunk. The arg is the total length of the frame that was split, and the body is the next part
//     of that frame.
//
// The bodies of requests and replies are documented in message.go.
package transport

import (
	"context"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Handler executes the requests that reach a node. A request and its bytes are valid only until the
// method returns, although the result may alias them. Only StartOperate may retain them.
//
// The context is canceled when the caller disconnects, and has no deadline. The server refuses a
// request whose deadline has passed before it starts. A request that has started does not wait for
// other nodes, so it needs no deadline.
type Handler interface {
	Reserve(ctx context.Context, r *core.ReserveRequest) (*core.Reservation, error)
	Read(ctx context.Context, r *core.ReadRequest) (*core.ReadReply, error)
	RangeHashes(ctx context.Context, r *core.RangeHashesRequest) ([]core.RangeHash, error)
	Keys(ctx context.Context, r *core.KeysRequest) (core.Page, error)
	MergePage(ctx context.Context, r *core.MergePageRequest) (changed int, err error)
	// Learn is the receiving side of core.RegisterTransport.StartLearn.
	Learn(ctx context.Context, decisions []byte) (lagging []byte, err error)

	// StartMerge and the methods below must not block. Each calls done exactly once, possibly
	// before it returns. This lets many requests wait for one fsync without occupying a worker
	// each.
	StartMerge(r *core.MergeRequest, done func(siblings int, err error))
	// StartStep is the receiving side of core.RegisterTransport.StartStep.
	StartStep(key, request []byte, done func(reply []byte, err error))
	// StartOperate is the receiving side of core.RegisterTransport.StartOperate. An operation waits
	// for steps on other nodes, and their operations wait for steps on this node, so blocking a
	// worker here could deadlock.
	StartOperate(deadline time.Time, key, operation []byte, done func(result []byte, err error))
}

// Identity identifies a node to its peers.
type Identity struct {
	ClusterID   string
	Node        uint64
	Name        string
	Incarnation uint64 // counts the starts of the node
}

// WindowBytes is the flow-control window of a peer connection, and of the replies on its stream.
// The window is static because gRPC's dynamic sizing sends a ping per round trip, which costs more
// than a small request.
const WindowBytes = 4 << 20

const (
	// chunkBytes is the size above which a frame is split into chunks.
	chunkBytes = 64 << 10
	// maxFrameBytes limits the size of a frame. It fits a record with the maximum number of
	// maximum-size siblings, plus their clocks.
	maxFrameBytes = distrib.MaxSiblings*distrib.MaxValueBytes + 64<<20

	pingInterval = time.Second
	// idleTimeout is how long a peer may send nothing, not even a pong, before the client closes
	// the stream. After a partition heals, TCP's retransmission backoff can last as long as the
	// partition did, whereas a new connection works immediately.
	idleTimeout = 4 * time.Second

	// connectTimeout limits a connection attempt. For reconnectDelay after a failed attempt,
	// requests fail immediately with the same error.
	connectTimeout, reconnectDelay = 2 * time.Second, 30 * time.Millisecond

	// defaultQueuedBytes is the default of Limits.MaxQueuedBytes and ClientOptions.MaxQueuedBytes.
	defaultQueuedBytes = 64 << 20
	// maxDeadline caps the timeout in a request, in microseconds.
	maxDeadline = 24 * 60 * 60 * 1_000_000
)
