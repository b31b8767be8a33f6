package server

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
	"github.com/cambiumdb/cambium/internal/mutants"
)

// The methods in this file execute requests from coordinators. They apply them to the node's own
// replica, or to its hints if the node acts as a fallback.

// Put implements transport.Handler.
func (s *Server) Put(_ context.Context, r *core.PutRequest) (*core.PutReply, error) {
	if mutants.Enabled(mutants.AckWithoutSync) {
		r = new(*r)
		r.Sync = core.SyncLater
	}
	if err := s.checkSpace(func() bool { return !r.Value.Deleted }); err != nil {
		return nil, err
	}
	if r.HintFor != 0 {
		if err := s.Rebalancer.CanAcceptWrites(); err != nil {
			return nil, err
		}
		return s.Hints.Put(r)
	}
	w, err := s.Data.Put(r.Key, replica.WriteOf(r))
	if err != nil {
		return nil, err
	}
	return &core.PutReply{Sibling: w.Sibling, Siblings: w.Siblings}, nil
}

// StartMerge implements transport.Handler.
func (s *Server) StartMerge(r *core.MergeRequest, done func(error)) {
	if err := s.checkSpace(func() bool { return addsValue(r.Record, nil) }); err != nil {
		done(err)
		return
	}
	if r.HintFor != 0 {
		err := s.Rebalancer.CanAcceptWrites()
		if err == nil {
			err = s.Hints.Merge(r)
		}
		done(err)
		return
	}
	sync, merge := r.Sync, s.Data.Merge
	if sync == core.SyncNow {
		sync = core.SyncLater
	}
	if r.Eventual {
		merge = s.Data.MergeEventual
	}
	if r.Conditional {
		if !s.Rebuilt() {
			done(core.ErrConflict)
			return
		}
		merge = s.Data.MergeIfCovers
	}
	if _, err := merge(r.Key, r.Record, sync); err != nil || sync == r.Sync {
		done(err)
		return
	}
	s.Data.SyncAsync(done)
}

// reserve implements quorum.Options.Reserve.
func (s *Server) reserve(r *core.PutRequest) (version distrib.Sibling, release func(), err error) {
	if !s.Rebuilt() {
		return version, nil, core.ErrConflict
	}
	return s.Data.Reserve(r.Key, replica.WriteOf(r))
}

// ReplicaReads returns the number of calls of Read so far.
func (s *Server) ReplicaReads() int64 { return s.replicaReads.Load() }

// Read implements transport.Handler.
func (s *Server) Read(_ context.Context, r *core.ReadRequest) (*core.ReadReply, error) {
	s.replicaReads.Add(1)
	if r.HintFor != 0 {
		record, err := s.Hints.Read(r)
		if r.Digest {
			return &core.ReadReply{Dots: vclock.Dots(record)}, err
		}
		if bytes := (core.KeyDots{Key: r.Key, Record: record}).Bytes(); r.MaxBytes > 0 && bytes > r.MaxBytes && !r.OmitValues {
			return &core.ReadReply{Withheld: bytes}, err
		}
		return &core.ReadReply{Record: record}, err
	}
	if err := s.checkRebuilt(r.AllowIncomplete, r.Acceptor); err != nil {
		return nil, err
	}
	return s.Data.Answer(r)
}

// checkRebuilt rejects a read during a rebuild, unless the caller accepts incomplete data. It also
// rejects a read that relies on registers that the node has not restored yet.
func (s *Server) checkRebuilt(allowIncomplete bool, q core.AcceptorQuery) error {
	if state := s.RebuildState(); state != recovery.RebuildNone && !allowIncomplete && !mutants.Enabled(mutants.ReadDuringRebuild) {
		return fmt.Errorf("node %s is rebuilding from other replicas and cannot serve reads yet: %w", s.opts.Self.Name, core.ErrRefused)
	}
	if q == core.AcceptorRequired && s.Registers.RejoinEpoch() != 0 {
		return replica.ErrRegisterRebuilding
	}
	return nil
}

// RangeHashes implements transport.Handler.
func (s *Server) RangeHashes(_ context.Context, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	return s.Data.RangeHashes(r)
}

// StartStep implements transport.Handler. It never waits for another node, because a rebalance can
// retire an epoch only after all requests under that epoch have finished.
func (s *Server) StartStep(key, request []byte, done func(reply []byte, err error)) {
	v, release := s.Rebalancer.View()
	reply, durable, err := s.step(v, key, request)
	if err != nil || durable {
		release()
		done(reply, err)
		return
	}
	s.Data.SyncStepAsync(func(err error) {
		release()
		if err != nil {
			reply = nil
		}
		done(reply, err)
	})
}

// step applies a Paxos request to the acceptor for key. If durable is false, the caller must fsync
// before it sends the reply.
func (s *Server) step(v *ring.View, key, request []byte) (reply []byte, durable bool, err error) {
	q, err := register.DecodeRequest(request)
	if err != nil {
		return nil, false, fmt.Errorf("%w: %w", err, core.ErrRefused)
	}
	// A ballot's time is only an order, so the acceptor handles even one that is too far ahead to
	// be observed. Its own clock may be the wrong one.
	_ = s.Clock.Observe(q.Ballot.Time)
	if s.Registers.Lost() {
		return nil, false, replica.ErrRegisterRebuilding
	}
	if q.Kind == register.Accept {
		// A read may have to propose the current value again.
		if err := s.checkSpace(func() bool {
			stored, _ := s.Data.Read(key)
			return addsValue(q.Value.Record, stored)
		}); err != nil {
			return nil, false, err
		}
	}
	r, durable, err := s.Data.Step(key, s.Registers.Fence(v.Epoch()), s.Registers.RejoinEpoch(), &q)
	if err != nil {
		return nil, false, err
	}
	return register.AppendReply(nil, &r), durable, nil
}

// Learn implements transport.Handler.
func (s *Server) Learn(_ context.Context, decisions []byte) ([]byte, error) {
	list, err := register.DecodeDecisions(decisions)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", err, core.ErrRefused)
	}
	if s.Registers.Lost() {
		return nil, replica.ErrRegisterRebuilding
	}
	if err := s.checkSpace(func() bool {
		return slices.ContainsFunc(list, func(d register.Decision) bool { return addsValue(d.Record, nil) })
	}); err != nil {
		return nil, err
	}
	lagging, err := s.Data.Learn(list)
	if err != nil {
		return nil, err
	}
	return register.AppendLagging(nil, lagging), nil
}

// StartOperate implements transport.Handler.
func (s *Server) StartOperate(deadline time.Time, key, operation []byte, done func([]byte, error)) {
	s.Linear.StartForwarded(deadline, key, operation, done)
}

// Keys implements transport.Handler.
func (s *Server) Keys(_ context.Context, r *core.KeysRequest) ([]core.KeyDots, error) {
	if r.Salvage {
		return s.salvageKeys(r)
	}
	if r.Complete {
		return s.completeKeys(r)
	}
	if err := s.checkRebuilt(!r.Records, r.Acceptor); err != nil { // scans request records; repairs do not
		return nil, err
	}
	return s.Data.Keys(r)
}

// checkSpace returns core.ErrDiskFull if the disk is full and the write stores a new value.
func (s *Server) checkSpace(storesValue func() bool) error {
	switch disk := s.opts.Disk; {
	case disk == nil || !disk.Full():
	case storesValue():
		return core.ErrDiskFull
	default:
		disk.OnDelete()
	}
	return nil
}

// addsValue reports whether r has a version that is neither a tombstone nor covered by stored.
func addsValue(r, stored core.Record) bool {
	return slices.ContainsFunc(r, func(v distrib.Sibling) bool { return !v.Value.Deleted && !vclock.Covers(stored, v.Dot) })
}
