package service

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/gather"
	"github.com/cambiumdb/cambium/distrib/internal/base/rpcutil"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
)

const (
	// maxBatchedReplyBytes limits the responses that share one message. A larger response is sent
	// alone.
	maxBatchedReplyBytes = 64 << 10
	// chunkBytes is the size of one chunk of a large response. A small response waits for about
	// that many bytes at most.
	chunkBytes = 128 << 10
	// maxUnsent is the number of unsent responses at which the session stops reading requests. The
	// in-flight limit already bounds admitted operations, so this bounds rejections.
	maxUnsent = api.MaxSessionOperations + 256
	// maxMessageRequests limits the requests in one message, which keeps its reservation until the
	// client has read nearly all of their responses.
	maxMessageRequests = 128 * api.MaxSessionOperations
	// An unsent rejection occupies about rejectionBytes. A session accounts for its unsent
	// responses in steps of backlogStep.
	rejectionBytes, backlogStep = 512, 128
)

// session serves one client's stream. One goroutine reads requests, the server's workers start
// them, and one goroutine writes responses. The writer batches the responses that accumulate while
// it is sending.
type session struct {
	server *Server
	stream grpc.BidiStreamingServer[api.SessionRequest, api.SessionResponse]
	id     hotkey.ID
	limit  admission.Inflight
	// responses is the session's share of the server's memory.
	responses *admission.Budget
	gated     *gatedStream // nil if the stream has not passed a Gate

	deadline *sharedDeadline        // the latest operation's deadline; owned by the reader
	message  *admission.Reservation // covers the message that is being decoded; owned by the reader
	received [64]*task              // decoded tasks that have not begun; owned by the reader

	mu         sync.Mutex // guards the fields below
	canWrite   sync.Cond  // wakes the writer
	canRead    sync.Cond  // wakes the reader
	queue      []reply
	chunked    []reply // replies to be sent in chunks
	unsent     int     // replies in queue, in chunked or with the writer
	running    int     // operations without a response yet
	halfClosed bool    // the client has stopped sending; end after the last response
	ended      error   // the status with which the session ended, or nil
}

// task is a call that arrived on a session.
type task struct {
	call
	session       *session
	deadline      *sharedDeadline
	request       *api.SessionRequest
	encodedBytes  int // of request; a field that occurs twice keeps the capacity of its longer value
	receivedAt    time.Time
	held          held
	reservedBytes int  // reserved for the response of a get that was deferred
	finished      bool // the response is complete; guarded by deadline.mu
}

// held is the permit and the memory that an operation holds until its response has been sent.
type held struct {
	permit            permit
	request, response admission.Reservation
}

// reply is a response that waits for the writer.
type reply struct {
	response      *api.SessionResponse
	operations    int // 1, or 0 for a rejected request
	held          held
	responseBytes int
	acceptChunks  bool // the client accepts chunked responses
}

// Session implements api.KVServer.
func (s *Server) Session(stream grpc.BidiStreamingServer[api.SessionRequest, api.SessionResponse]) error {
	return s.newSession(stream).run()
}

func (s *Server) newSession(stream grpc.BidiStreamingServer[api.SessionRequest, api.SessionResponse]) *session {
	ss := &session{server: s, stream: stream, id: hotkey.ID(s.lastSessionID.Add(1))}
	ss.limit = admission.Inflight{MaxOperations: s.opts.Limits.SessionOperations, MaxBytes: int64(s.opts.Limits.SessionBytes), OfSession: true}
	ss.responses = s.opts.Memory.Share(s.opts.Limits.SessionBytes)
	ss.message, _ = s.requestMemory(stream.Context())
	ss.gated, _ = stream.Context().Value(streamKey{}).(*gatedStream)
	ss.canWrite.L, ss.canRead.L = &ss.mu, &ss.mu
	return ss
}

// run serves the session until it ends, and returns the stream's status.
func (ss *session) run() error {
	s := ss.server
	header := metadata.MD{}
	if now, err := s.opts.Time.Checked(); err == nil {
		header.Set(api.TimeHeader, strconv.FormatInt(now.Earliest.UnixMilli(), 10))
	}
	if err := ss.stream.SendHeader(header); err != nil {
		return err
	}
	written := make(chan error, 1)
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return statusOf(s.rejection(admission.ErrClosed))
	}
	s.running.Go(ss.read)
	s.running.Go(func() { written <- ss.write() })
	s.mu.Unlock()
	select {
	case err := <-written:
		return err
	// Do not wait for the writer. It may be blocked on a client that does not read, and exits when
	// the stream ends.
	case <-s.ending:
		f := s.rejection(admission.ErrClosed)
		if operations, _ := ss.limit.Load(); operations > 0 {
			f.Code, f.Outcome, f.Suggestion = uint32(unknownOutcomeCode), api.Failure_UNKNOWN, ""
			f.Message += "; unanswered operations of this session have outcome UNKNOWN"
		}
		err := statusOf(f)
		ss.end(err)
		return err
	}
}

// read receives requests and starts them until the stream ends.
func (ss *session) read() {
	defer func() { ss.deadline.unref() }()
	var message rpcutil.RawMessage
	for {
		err := ss.stream.RecvMsg(&message)
		if err == io.EOF {
			ss.mu.Lock()
			ss.halfClosed = true
			ss.canWrite.Signal()
			ss.mu.Unlock()
			return
		}
		if err == nil {
			err = ss.receive(message.ReadOnlyData())
			message.Free()
			ss.message.Release()
		}
		if err != nil {
			ss.end(err)
			return
		}
	}
}

// receive starts the operations in one message. It decodes only a few at a time, because a task
// takes far more memory than the smallest encoded request.
func (ss *session) receive(message []byte) error {
	now := time.Now()
	var capacity, count int
	tasks := ss.received[:0]
	err := rpcutil.EachRequest(message, func(request []byte) error {
		count++
		if count > maxMessageRequests {
			return fmt.Errorf("the batch has more than %d requests", maxMessageRequests)
		}
		if len(tasks) == 0 {
			if capacity = min(ss.waitForCapacity(), len(ss.received)); capacity == 0 {
				return io.ErrClosedPipe // ignored, because the session has already ended with a status
			}
		}
		// UnmarshalVT copies, so the request outlives the pooled buffer that holds the message.
		t := &task{request: new(api.SessionRequest), encodedBytes: len(request)}
		if err := t.request.UnmarshalVT(request); err != nil {
			return err
		}
		if tasks = append(tasks, t); len(tasks) == capacity {
			ss.begin(tasks, now)
			tasks = tasks[:0]
		}
		return nil
	})
	if err != nil {
		return status.Errorf(unknownOutcomeCode,
			"cannot decode a message of %d bytes as a SessionRequest: %v; unanswered operations of this session have outcome UNKNOWN",
			len(message), err)
	}
	ss.begin(tasks, now)
	clear(ss.received[:])
	return nil
}

// waitForCapacity blocks until fewer than maxUnsent responses are unsent, and returns how many more
// may be added. It returns 0 once the session has ended.
func (ss *session) waitForCapacity() int {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	for ss.unsent >= maxUnsent && ss.ended == nil {
		ss.canRead.Wait()
	}
	if ss.ended != nil {
		return 0
	}
	return maxUnsent - ss.unsent
}

// begin admits tasks and submits them to the workers.
func (ss *session) begin(tasks []*task, now time.Time) {
	tasks = slices.DeleteFunc(tasks, func(t *task) bool { return !ss.prepare(t, now) })
	ss.mu.Lock()
	ss.running += len(tasks)
	ss.mu.Unlock()
	ss.server.workers.Submit(tasks, nil)
}

// prepare makes t ready to start, or queues its failure and returns false.
func (ss *session) prepare(t *task, now time.Time) bool {
	s, q := ss.server, t.request
	refuse := func(f *api.Failure) bool {
		ss.enqueue(reply{response: failureResponse(q.GetId(), f)})
		return false
	}
	switch q.GetOp().(type) {
	case nil:
		return refuse(s.failure(ss.stream.Context(), opInfo{op: "session"}, invalid("op is not set, or is not supported by this server version")))
	case *api.SessionRequest_Batch:
		return refuse(s.failure(ss.stream.Context(), opInfo{op: "session"}, invalid("batches cannot be nested")))
	}
	// A decoded item takes far more memory than its smallest encoding.
	items := len(q.GetTxn().GetItems()) + len(q.GetTxnStatus().GetItems())
	size := operationOverhead*(1+items) + t.encodedBytes
	p, f := s.admit(ss.stream.Context(), q, limits{s.limit, &ss.limit, size, ss.id})
	if f != nil {
		s.recordMetrics(q, f, now)
		return refuse(f)
	}
	ss.deadline = ss.deadline.next(ss.stream.Context(), s.timeout(ss.stream.Context(), q.GetTimeoutMs()), now)
	ss.deadline.ref()
	t.session = ss
	t.deadline = ss.deadline
	t.receivedAt = now
	t.held = held{permit: p, request: ss.message.Split(t.encodedBytes), response: ss.responses.Reservation()}
	// A transaction has one reservation, which it releases before it waits for more memory. If it
	// kept another for its request, two transactions could wait for each other.
	if items > 0 {
		t.held.response.Force(t.held.request.Bytes())
		t.held.request.Release()
	}
	return true
}

// startTask starts an operation on a worker. It does not wait for other nodes.
func (s *Server) startTask(t *task) {
	t.server, t.ctx, t.response.Id = s, t.deadline.ctx, t.request.GetId()
	t.done = func() { s.finishTask(t) }
	t.txnMemory = &t.held.response
	t.allow(t.reservedBytes)
	if t.ctx.Err() != nil {
		t.op = "session"
		t.fail(errors.New("the deadline expired before the operation started"))
		return
	}
	t.deadline.watch(t, t.start(t.request))
}

// finishTask queues the response of a completed operation.
func (s *Server) finishTask(t *task) {
	t.deadline.unwatch(t)
	if again := t.reserveResponse(&t.held.response); again > 0 {
		t.session.deferGet(t, again)
		return
	}
	r := &t.response
	t.deadline.unref()
	t.held.permit.finish(s.opts.Now(), r.GetFailure())
	s.recordMetrics(t.request, r.GetFailure(), t.receivedAt)
	t.session.enqueue(reply{r, 1, t.held, messageBytes(r), t.request.GetAcceptChunks()})
}

// enqueue passes a reply to the writer, or drops it if the session has ended.
func (ss *session) enqueue(r reply) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	ss.running -= r.operations
	if ss.ended != nil {
		ss.release(r)
		return
	}
	if r.acceptChunks && r.responseBytes > chunkBytes {
		ss.chunked = append(ss.chunked, r)
	} else {
		ss.queue = append(ss.queue, r)
	}
	ss.addUnsent(1)
	ss.canWrite.Signal()
}

// addUnsent changes the number of unsent replies. The caller must hold mu.
func (ss *session) addUnsent(n int) {
	before := backlogBytes(ss.unsent)
	ss.unsent += n
	if after := backlogBytes(ss.unsent); after != before && ss.gated != nil {
		ss.gated.setBacklog(after)
	}
}

// backlogBytes returns the memory that a session with unsent replies holds outside the budget.
func backlogBytes(unsent int) int {
	bytes := unsent / backlogStep * backlogStep * rejectionBytes
	if unsent >= maxUnsent { // the reader has stopped
		bytes += windowBytes
	}
	return bytes
}

// release removes replies that were sent or dropped from the in-flight limits. The caller must hold
// mu.
func (ss *session) release(list ...reply) {
	for _, r := range list {
		r.held.request.Release()
		r.held.response.Release()
		r.held.permit.release()
	}
}

// write sends responses until the session ends, and returns the stream's status. It alternates
// between all queued small responses and one chunk of a large one.
func (ss *session) write() error {
	var taken []reply
	var current chunkedReply
	for {
		ss.mu.Lock()
		for len(ss.queue) == 0 && len(ss.chunked) == 0 && !current.hasMore() && ss.ended == nil && !(ss.halfClosed && ss.running == 0) {
			ss.canWrite.Wait()
		}
		if err := ss.ended; err != nil || (len(ss.queue) == 0 && len(ss.chunked) == 0 && !current.hasMore()) {
			ss.release(current.reply)
			ss.mu.Unlock()
			return err
		}
		gather.More(&ss.mu, func() int { return len(ss.queue) })
		taken, ss.queue = ss.queue, taken[:0]
		if !current.hasMore() && len(ss.chunked) > 0 {
			current.reply = ss.chunked[0]
			ss.chunked = slices.Delete(ss.chunked, 0, 1)
		}
		ss.mu.Unlock()
		for rest := taken; len(rest) > 0; {
			n := batchLen(rest)
			ss.finishSend(ss.send(rest[:n]), rest[:n]...)
			rest = rest[n:]
		}
		clear(taken)
		if current.operations > 0 {
			if err := current.send(ss.stream); err != nil || !current.hasMore() {
				ss.finishSend(err, current.reply)
				current = chunkedReply{}
			}
		}
	}
}

// batchLen returns the number of leading replies that fit in one message.
func batchLen(list []reply) (n int) {
	for bytes := 0; n < len(list) && (n == 0 || bytes+list[n].responseBytes <= maxBatchedReplyBytes); n++ {
		bytes += list[n].responseBytes
	}
	return n
}

func (ss *session) send(list []reply) error {
	if len(list) == 1 {
		return ss.stream.Send(list[0].response)
	}
	responses := make([]*api.SessionResponse, len(list))
	for i, r := range list {
		responses[i] = r.response
	}
	return ss.stream.Send(&api.SessionResponse{Result: &api.SessionResponse_Batch{Batch: &api.SessionResponses{Responses: responses}}})
}

// finishSend releases replies after they were sent, and ends the session if err is not nil. It then
// wakes the reader.
func (ss *session) finishSend(err error, list ...reply) {
	if err != nil {
		ss.end(err)
	}
	ss.mu.Lock()
	defer ss.mu.Unlock()
	ss.addUnsent(-len(list))
	ss.release(list...)
	ss.canRead.Signal()
}

// end ends the session with err and drops all queued work. Only the first call has an effect.
func (ss *session) end(err error) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if ss.ended != nil {
		return
	}
	if _, ok := status.FromError(err); !ok {
		err = status.Error(codes.Unknown, err.Error())
	}
	ss.ended = err
	ss.release(ss.queue...)
	ss.release(ss.chunked...)
	ss.queue, ss.chunked = nil, nil
	ss.canWrite.Signal()
	ss.canRead.Signal()
}
