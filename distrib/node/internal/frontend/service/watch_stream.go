package service

import (
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
)

const (
	// watchHeartbeat is the interval at which a watch stream shows that the node is alive.
	watchHeartbeat = time.Second
	// Once a send has blocked for blockedSendDelay, the unread requests count as a backlog.
	blockedSendDelay = 100 * time.Millisecond
)

// watchStream serves one call of Watch. One goroutine receives requests, and the call's goroutine
// does the rest. A wait counts towards the node's limit until its response is being sent, and the
// stream takes no request meanwhile. A client that does not read therefore cannot pile up
// responses.
type watchStream struct {
	server *Server
	stream grpc.BidiStreamingServer[api.WatchRequest, api.WatchResponse]
	stops  map[uint64]func() // of the unanswered requests, by ID
	ready  chan struct{}     // signals that ended is not empty

	mu    sync.Mutex // guards ended
	ended []*api.WatchResponse
}

// Watch implements api.KVServer.
func (s *Server) Watch(stream grpc.BidiStreamingServer[api.WatchRequest, api.WatchResponse]) error {
	w := &watchStream{server: s, stream: stream, stops: map[uint64]func(){}, ready: make(chan struct{}, 1)}
	defer func() {
		for _, stop := range w.stops {
			stop()
		}
	}()
	requests, receiveErr := make(chan *api.WatchRequest), make(chan error, 1)
	go func() { receiveErr <- w.receive(requests) }()
	heartbeat := time.NewTicker(watchHeartbeat)
	defer heartbeat.Stop()
	for halfClosed := false; !halfClosed || len(w.stops) > 0; {
		var err error
		select {
		case q := <-requests:
			err = w.handle(q)
		case <-w.ready:
		case <-heartbeat.C:
			err = w.send(&api.WatchResponse{})
		case err = <-receiveErr:
			halfClosed = err == nil
		case <-s.ending:
			err = statusOf(s.rejection(admission.ErrClosed))
		}
		if err == nil {
			err = w.sendEnded()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// receive passes on the stream's requests. It returns nil once the client has stopped sending.
func (w *watchStream) receive(requests chan<- *api.WatchRequest) error {
	for {
		q, err := w.stream.Recv()
		switch {
		case err == io.EOF:
			return nil
		case err != nil:
			return err
		}
		select {
		case requests <- q:
		case <-w.stream.Context().Done():
			return w.stream.Context().Err()
		}
	}
}

// handle starts or cancels a wait.
func (w *watchStream) handle(q *api.WatchRequest) error {
	ctx, id := w.stream.Context(), q.GetId()
	switch {
	case q.GetCancel():
		w.stop(id)
		return nil
	case id == 0 || w.stops[id] != nil:
		return statusOf(w.server.watchFailure(invalid("id is %d, want one that is not 0 and not in use", id)))
	}
	// The copy has no unknown fields, which could be large.
	level := &api.Level{Consistency: q.GetLevel().GetConsistency(), Nodes: q.GetLevel().GetNodes()}
	q = &api.WatchRequest{Namespace: q.Namespace, Key: q.Key, Prefix: q.Prefix, Level: level, Tag: q.Tag}
	w.stops[id] = w.server.StartWatch(ctx, q, func(f *api.Failure) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.ended = append(w.ended, &api.WatchResponse{Id: id, Failure: f})
		sched.Notify(w.ready)
	})
	return nil
}

// stop ends a wait, if it exists.
func (w *watchStream) stop(id uint64) {
	if stop := w.stops[id]; stop != nil {
		stop()
		delete(w.stops, id)
	}
}

// sendEnded answers the waits that have ended.
func (w *watchStream) sendEnded() error {
	w.mu.Lock()
	ended := w.ended
	w.ended = nil
	w.mu.Unlock()
	for _, r := range ended {
		w.stop(r.Id)
		if err := w.send(r); err != nil {
			return err
		}
	}
	return nil
}

// send sends a response. While it blocks, the client can fill the stream's flow-control window.
func (w *watchStream) send(r *api.WatchResponse) error {
	gated, _ := w.stream.Context().Value(streamKey{}).(*gatedStream)
	if gated == nil {
		return w.stream.Send(r)
	}
	counted := make(chan struct{})
	blocked := time.AfterFunc(blockedSendDelay, func() {
		gated.setBacklog(windowBytes)
		close(counted)
	})
	err := w.stream.Send(r)
	if !blocked.Stop() {
		<-counted
		gated.setBacklog(0)
	}
	return err
}
