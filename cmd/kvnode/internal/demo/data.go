package demo

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

func (s *shell) put(ctx context.Context, st *statement) error {
	seen, err := s.writeContext(st)
	if err != nil {
		return err
	}
	op := st.newOp()
	r := &api.PutRequest{
		Namespace: st.opts.namespace, Key: []byte(st.args[0]), Value: []byte(st.args[1]), Level: st.opts.level, Context: seen,
		TtlMs: uint64(st.opts.ttl.Milliseconds()), OpId: op.id, Since: op.since,
		AcceptCollections: true,
	}
	a, err := call(s, ctx, st, api.KVClient.Put, r)
	return s.finishWrite(st, op, a, err)
}

// writeContext returns the causal context for a put or delete. Without --context there is none, and
// the write overwrites the key.
func (s *shell) writeContext(st *statement) ([]byte, error) {
	if !st.opts.context {
		return nil, nil
	}
	seen := s.sessions[s.sessionKey(st)].context
	if len(seen) == 0 {
		return nil, statementErrorf(exitUsage, "--context: this client has not seen %s yet; get it first", quote(st.args[0]))
	}
	return seen, nil
}

// linearizable reports whether the statement requests a linearizable operation.
func (st *statement) linearizable() bool {
	return st.verb.name == "cas" || st.opts.level.GetConsistency() == api.Consistency_LINEARIZABLE
}

func (s *shell) del(ctx context.Context, st *statement) error {
	seen, err := s.writeContext(st)
	if err != nil {
		return err
	}
	op := st.newOp()
	r := &api.DeleteRequest{Namespace: st.opts.namespace, Key: []byte(st.args[0]), Level: st.opts.level, Context: seen, OpId: op.id, Since: op.since}
	r.AcceptCollections = true
	a, err := call(s, ctx, st, api.KVClient.Delete, r)
	return s.finishWrite(st, op, a, err)
}

// finishWrite records the outcome of a write in the client's session. It prints the result if the
// write succeeded and returns err otherwise.
func (s *shell) finishWrite(st *statement, op writeOp, a *api.PutResponse, err error) error {
	key := s.sessionKey(st)
	if key.namespace == "" {
		s.trackKey(key.key)
	}
	var p *statementError
	if errors.As(err, &p) && p.code == exitUnknown {
		m := s.sessions[key]
		m.unknown = op
		s.sessions[key] = m
	}
	if err != nil {
		return err
	}
	s.saveContext(key, a.GetContext())
	s.printf("ok: %s", describeAcks(st.opts.level, s.replicas))
	if n := a.GetSiblings(); n > 1 {
		s.printf("; %s now has %d conflicting values (siblings) because this write had not seen the others", st.args[0], n)
	}
	s.printf("\n")
	return nil
}

// trackKey adds a key to the set whose replicas \wait compares.
func (s *shell) trackKey(key string) {
	if !slices.Contains(s.keys, key) {
		s.keys = append(s.keys, key)
	}
}

// describeAcks reports the minimum number of replicas that have a successful write. It omits the
// actual number, which depends on timing.
func describeAcks(l *api.Level, replicas int) string {
	switch n := requiredAcks(l, replicas); {
	case replicas == 1:
		return "the only node has it"
	case n == replicas:
		return fmt.Sprintf("all %d nodes have it", n)
	case n == 1:
		return "at least 1 node has it"
	default:
		return fmt.Sprintf("at least %d nodes have it", n)
	}
}

// requiredAcks returns how many of n replicas must respond at level l.
func requiredAcks(l *api.Level, n int) int {
	switch {
	case l.GetNodes() > 0:
		return int(l.GetNodes())
	case l.GetConsistency() == api.Consistency_ONE:
		return 1
	case l.GetConsistency() == api.Consistency_ALL:
		return n
	}
	return n/2 + 1
}

func (s *shell) get(ctx context.Context, st *statement) error {
	r := &api.GetRequest{Namespace: st.opts.namespace, Key: []byte(st.args[0]), Level: st.opts.level, AcceptCollections: true}
	a, err := call(s, ctx, st, api.KVClient.Get, r)
	if err != nil {
		return err
	}
	m := s.sessions[s.sessionKey(st)]
	m.context, m.tag = a.GetContext(), api.WatchTag([]byte(st.args[0]), a.GetSiblings())
	s.sessions[s.sessionKey(st)] = m
	if absent(a.GetSiblings()) {
		return statementErrorf(exitNotFound, "%s not found", quote(st.args[0]))
	}
	s.printf("%s", s.format(st.args[0], a.GetSiblings()))
	return nil
}

func (s *shell) watch(ctx context.Context, st *statement) error {
	conn, err := s.connection(st)
	if err != nil {
		return err
	}
	waiting, cancel := context.WithTimeout(ctx, s.waitTimeout)
	defer cancel()
	stream, err := api.NewKVClient(conn).Watch(waiting)
	if err == nil {
		// Recv reports the error.
		_ = stream.Send(&api.WatchRequest{Id: 1, Namespace: st.opts.namespace, Key: []byte(st.args[0]), Tag: s.sessions[s.sessionKey(st)].tag})
	}
	var a *api.WatchResponse
	for err == nil && a.GetId() == 0 { // a heartbeat has no ID
		a, err = stream.Recv()
	}
	switch {
	case status.Code(err) == codes.DeadlineExceeded:
		return statementErrorf(exitNotFound, "%s has not changed in %s", quote(st.args[0]), s.waitTimeout)
	case err != nil:
		return s.explain(st, err)
	case a.GetFailure() != nil:
		return errors.New(a.GetFailure().GetMessage())
	}
	return s.get(ctx, st)
}

func (s *shell) cas(ctx context.Context, st *statement) error {
	op := st.newOp()
	r := &api.CompareAndSwapRequest{Key: []byte(st.args[0]), Delete: st.opts.remove, TtlMs: uint64(st.opts.ttl.Milliseconds()), OpId: op.id, Since: op.since}
	r.AcceptCollections = true
	if !r.Delete {
		r.Value = []byte(st.args[1])
	}
	switch {
	case st.opts.absent:
		r.Expect = &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: true}
	case st.opts.unchanged:
		r.Expect = &api.CompareAndSwapRequest_ExpectContext{ExpectContext: s.sessions[s.sessionKey(st)].context}
	default:
		r.Expect = &api.CompareAndSwapRequest_ExpectValue{ExpectValue: []byte(*st.opts.old)}
	}
	a, err := call(s, ctx, st, api.KVClient.CompareAndSwap, r)
	if err != nil {
		return s.finishWrite(st, op, nil, err)
	}
	s.trackKey(st.args[0])
	if !a.GetSwapped() {
		return s.conflict(st, a.GetCurrent())
	}
	s.saveContext(s.sessionKey(st), a.GetCurrent().GetContext())
	s.printf("ok: swapped\n")
	return nil
}

// conflict returns the error for a conditional write whose condition failed. The error shows the
// current value, which the client now counts as read.
func (s *shell) conflict(st *statement, current *api.GetResponse) *statementError {
	s.saveContext(s.sessionKey(st), current.GetContext())
	text := quote(st.args[0]) + " not found"
	if !absent(current.GetSiblings()) {
		text = strings.TrimSuffix(s.format(st.args[0], current.GetSiblings()), "\n")
	}
	return &statementError{exitNotFound, []string{"conflict: " + text}}
}

func (s *shell) scan(ctx context.Context, st *statement) error {
	conn, err := s.connection(st)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.requestTimeout)
	defer cancel()
	if err := s.loadRing(ctx, conn); err != nil {
		return s.explain(st, err)
	}
	request := &api.ScanRequest{Namespace: st.opts.namespace, Level: st.opts.level, AcceptCollections: true}
	if len(st.args) > 0 {
		request.Prefix = []byte(st.args[0])
	}
	stream, err := api.NewKVClient(conn).Scan(ctx, request)
	keys := 0
	for err == nil {
		var page *api.ScanResponse
		if page, err = stream.Recv(); err != nil {
			break
		}
		for _, e := range page.GetEntries() {
			s.printf("%s", s.format(string(e.GetKey()), e.GetSiblings()))
			keys++
		}
	}
	if !errors.Is(err, io.EOF) {
		return s.explain(st, err)
	}
	s.printf("%s\n", plural(keys, "key"))
	return nil
}

func (s *shell) where(ctx context.Context, st *statement) error {
	owners, fallbacks, err := s.preferenceList(ctx, st, st.args[0])
	if err != nil {
		return err
	}
	s.printf("%s is stored on %s", quote(st.args[0]), joinNames(owners))
	if len(fallbacks) > 0 {
		s.printf("; fallbacks if one is down, in order: %s", joinNames(fallbacks))
	}
	s.printf("\n")
	return nil
}

// preferenceList returns the names of a key's replicas and of their fallbacks, in preference order.
func (s *shell) preferenceList(ctx context.Context, st *statement, key string) (owners, fallbacks []string, err error) {
	conn, err := s.connection(st)
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.requestTimeout)
	defer cancel()
	a, err := api.NewClusterClient(conn).Where(ctx, &api.WhereRequest{Key: []byte(key)})
	if err != nil {
		return nil, nil, s.explain(st, err)
	}
	for _, m := range a.GetOwners() {
		owners = append(owners, m.GetName())
	}
	for _, m := range a.GetFallbacks() {
		fallbacks = append(fallbacks, m.GetName())
	}
	return owners, fallbacks, nil
}

func (s *shell) resolve(ctx context.Context, st *statement) error {
	op := s.sessions[s.sessionKey(st)].unknown
	if op.id == nil {
		return statementErrorf(exitUsage, "this client has no linearizable write of %s with an unknown outcome", quote(st.args[0]))
	}
	a, err := call(s, ctx, st, api.KVClient.OpStatus, &api.OpStatusRequest{Key: []byte(st.args[0]), OpId: op.id, Since: op.since})
	if err != nil {
		return err
	}
	switch a.GetStatus() {
	case api.OpStatusResponse_COMMITTED:
		s.printf("committed: the write was applied (a later write may have replaced it)\n")
		return nil
	case api.OpStatusResponse_ABORTED:
		return statementErrorf(exitNotFound, "aborted: the write was not applied and never will be")
	}
	return statementErrorf(exitUnknown, "permanently unknown: %s no longer remembers writes that are so old", quote(st.args[0]))
}

// sessionKey identifies the session of the statement's client and key.
func (s *shell) sessionKey(st *statement) sessionKey {
	return sessionKey{st.opts.at, st.opts.namespace, st.args[0]}
}

func (s *shell) saveContext(key sessionKey, context []byte) {
	m := s.sessions[key]
	m.context = context
	s.sessions[key] = m
}

// writeOp identifies a linearizable write. It is zero for any other write.
type writeOp struct {
	id    []byte
	since uint64
}

// newOp returns the identity for the statement's write. The nodes share this machine's clock.
func (st *statement) newOp() writeOp {
	if !st.linearizable() {
		return writeOp{}
	}
	var id distrib.OpID
	_, _ = rand.Read(id[:])   // never fails
	id[6] = id[6]&0x0f | 0x40 // a version 4 UUID cannot be mistaken for an ID from a sequence
	return writeOp{id[:], uint64(distrib.TimestampOf(time.Now()))}
}
