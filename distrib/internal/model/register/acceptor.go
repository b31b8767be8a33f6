package register

import (
	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// State is an acceptor's durable state for one key. The zero value is the state of a key for which
// the acceptor has received no request.
type State struct {
	Promised Ballot // the acceptor rejects all lower ballots
	Accepted Ballot // the ballot of Value
	Value    Value
	// Copied means that the acceptor copied Value from another acceptor and did not accept it from
	// a proposer. The acceptor reports the value, but does not count towards a quorum that has
	// accepted it, because it may already have promised a higher ballot.
	Copied bool
}

// HasValue reports whether the acceptor has accepted or copied a value.
func (s *State) HasValue() bool { return !s.Accepted.Zero() }

// CanAnswer reports whether an acceptor that is recovering from a lost store may answer a request
// of the given kind. rejoin is the epoch in which the node rejoined, or 0 if it is not recovering.
// Until the node has copied all registers, it may answer Prepare and Query only if it has accepted
// a value from that epoch or a later one. It may always answer Accept.
func (s *State) CanAnswer(kind RequestKind, rejoin uint64) bool {
	return kind == Accept || s.Accepted.Epoch >= rejoin
}

// Adopt returns s with the higher of the two promises, and with the other acceptor's value, marked
// as copied, if that value has a higher ballot. New owners and nodes that have lost their store use
// it; see claims 7 to 9 in the package comment.
func (s State) Adopt(other *State) (next State, changed bool) {
	if other.Accepted.Compare(s.Accepted) > 0 {
		s.Accepted, s.Value, s.Copied = other.Accepted, other.Value, true
		changed = true
	}
	if other.Promised.Compare(s.Promised) > 0 {
		s.Promised = other.Promised
		changed = true
	}
	return s, changed
}

// RequestKind is the type of a request from a proposer to an acceptor.
type RequestKind uint8

// The request kinds.
const (
	// Prepare asks the acceptor to promise Ballot and to report its accepted value.
	Prepare RequestKind = iota
	// Accept asks the acceptor to accept Value at Ballot and then to promise Next.
	Accept
	// Query asks the acceptor to report its accepted value, without a promise.
	Query
	// Ping asks only for a reply, which is normally empty. It does not refer to a key.
	Ping
)

// String returns the kind's name.
func (k RequestKind) String() string {
	return [...]string{"prepare", "accept", "query", "ping"}[k]
}

// Request is a message from a proposer to an acceptor.
type Request struct {
	Kind RequestKind
	// Ballot is the ballot of the proposal. In a Query it only identifies the request and carries
	// the epoch.
	Ballot Ballot
	Next   Ballot // Accept only: the ballot to promise next, if not zero
	Value  Value  // Accept only
	// Have is a ballot whose value the proposer already has. The reply omits that value.
	Have Ballot
	// Digest asks the acceptor to omit the value: always for a Query, and if the value is large for
	// a Prepare.
	Digest bool
	// OmitData allows the acceptor to omit the value bytes in Reply.Data.
	OmitData bool
	// Replaces means that the round of a Prepare or Query has a write that may replace all
	// versions. Only then is it worth sending the proposer a record that exceeds MaxBytes.
	Replaces bool
	// Intends means that the round of an Accept stores an intent. A full node refuses it.
	Intends bool
	// Resolves means that the round of an Accept ends an intent. It is not encoded.
	Resolves bool
	// UseReserve asks an acceptor with a full disk to store the new values of an Accept. The
	// proposer's caller sets it if a transaction cannot end without that acceptor.
	UseReserve bool
	// Decided, if not zero, is a ballot whose value the proposer knows to be decided.
	Decided Ballot
	// Attempt, if not zero, makes a Ping ask which attempt of a transaction the node is running in
	// the same slot. The reply is that attempt's ID, or empty.
	Attempt distrib.OpID
}

// Reply is an acceptor's response to a Request. It must not be sent until the state that it reports
// is durable.
type Reply struct {
	Kind   RequestKind // Kind and Ballot echo the request
	Ballot Ballot
	// OK means that the acceptor carried out the request. If it is false, the acceptor's state is
	// unchanged.
	OK       bool
	Promised Ballot // after handling the request
	Accepted Ballot // after handling the request
	Copied   bool   // see State.Copied
	Learned  bool   // Request.Decided changed the replica's record; set by the caller of Step
	// Value is the value accepted at Accepted. If the proposer already has it or did not ask for
	// it, Value is empty and Omitted is set.
	Value   Value
	Omitted bool
	// Data holds the versions in the replica's record that the proposer's base may lack. It is set
	// only for a Prepare or a Query.
	Data        core.Record
	DataOmitted bool // the versions in Data have no value bytes
	// Fence is the oldest epoch from which the acceptor still handles requests.
	Fence uint64
}

// StepResult is the result of handling one request on an acceptor.
type StepResult struct {
	State State
	// Save means that State must be stored before Reply is sent, in the same batch as the merge of
	// Learned.
	Save bool
	// Learned, if not nil, is a decided record to merge into the replica's record.
	Learned core.Record
	Reply   Reply
}

// Step handles a request. fence is the oldest epoch from which the node handles requests. data is
// the replica's record, which serves eventual reads. Step does not read the value bytes in data;
// the caller needs to load them only for the versions that end up in Reply.Data, unless
// Reply.DataOmitted is set.
func (s State) Step(fence uint64, r *Request, data core.Record) StepResult {
	out := StepResult{State: s, Reply: Reply{Kind: r.Kind, Ballot: r.Ballot, Fence: fence}}
	out.Learned = s.Learn(r.Decided, data)
	if r.Ballot.Epoch >= fence {
		out.applyRequest(r)
	}
	out.fillReply(r, data)
	return out
}

// applyRequest carries out the request unless the acceptor has promised a higher ballot.
func (t *StepResult) applyRequest(r *Request) {
	s := &t.State
	switch r.Kind {
	case Query:
		t.Reply.OK = true
	case Prepare:
		if t.Reply.OK = r.Ballot.Compare(s.Promised) >= 0; t.Reply.OK && r.Ballot != s.Promised {
			s.Promised, t.Save = r.Ballot, true
		}
	case Accept:
		switch {
		case r.Ballot == s.Accepted && !s.Copied: // a duplicate
			t.Reply.OK = true
		case r.Ballot.Compare(s.Promised) >= 0 || mutants.Enabled(mutants.AcceptBelowPromise):
			*s = State{Promised: r.Ballot, Accepted: r.Ballot, Value: r.Value}
			if r.Next.Compare(r.Ballot) > 0 {
				s.Promised = r.Next
			}
			t.Reply.OK, t.Save = true, true
		}
	}
}

// fillReply copies the acceptor's state into the reply.
func (t *StepResult) fillReply(r *Request, data core.Record) {
	s, reply := &t.State, &t.Reply
	reply.Promised, reply.Accepted, reply.Copied = s.Promised, s.Accepted, s.Copied
	if !reply.OK {
		return
	}
	if r.Kind != Accept && !mutants.Enabled(mutants.HideUnmergedWrites) {
		reply.Data = s.reportable(r, vclock.Merge(data, t.Learned))
		reply.DataOmitted = r.OmitData && len(reply.Data) > 0
	}
	if r.Kind == Accept || (r.Digest && (r.Kind == Query || s.Value.isLarge())) || r.Have == s.Accepted {
		reply.Omitted = s.HasValue()
		return
	}
	reply.Value = s.Value
}

// reportable returns the value of Reply.Data. It may omit a version that the accepted value covers
// only if the proposer's base covers it too. That holds if the accepted value is decided. It also
// holds for a version with the register's dot, because a replica learns only decided ones, unless
// the acceptor lags behind the proposer. The dot in its value may then have been issued again.
func (s *State) reportable(r *Request, data core.Record) (report core.Record) {
	lagging := s.Accepted.Compare(r.Have) < 0
	for _, v := range data {
		inBase := r.Decided == s.Accepted || (v.Dot.Actor == s.Value.actor() && !lagging)
		if !inBase || !vclock.Covers(s.Value.Record, v.Dot) {
			if r.OmitData {
				v.Value.Data = nil
			}
			report = append(report, v)
		}
	}
	return report
}
