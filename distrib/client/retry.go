package client

import "time"

// retryState is the state machine that decides where and when an operation is attempted. Each
// method handles one event and returns the next step. It performs no I/O and reads no clock, and it
// refers to nodes only by their index in the list of candidates.
//
// Candidates are tried in order, in at most two rounds. The second round starts after a pause,
// which gives connections time to come up. If the first round skipped a candidate because of its
// in-flight limit, the second round starts immediately. An "overloaded" response also causes a
// pause, after which the operation continues with the next candidate and wraps around if necessary.
type retryState struct {
	candidates   int
	attemptsLeft int         // includes attempts that cannot be sent
	takeToken    func() bool // asks the retryThrottler to allow an attempt that adds load

	next        int  // index of the next candidate to try
	secondRound bool // in the second round, attempts queue for a connection or a free slot
	sawFull     bool // a candidate was at its in-flight limit
	sentAny     bool // at least one attempt was sent
	pending     int  // attempts that were sent and may still get a response
	ambiguous   bool // a finished attempt may have taken effect
	stopped     bool // no further attempts will be made

	hotKeyPause time.Duration // the latest pause after a rejection for a hot key
}

// maxAttempts limits the attempts of one operation, including those that could not be sent.
const maxAttempts = 12

// maxHotKeyPause limits the backoff of an operation on a hot key, unless a node asks for more.
const maxHotKeyPause = time.Second

// roundPause is the pause before the second round. It is slightly longer than the backoff after a
// node's first failed connection.
const roundPause = minBackoff + 10*time.Millisecond

// step is the next action of an operation.
type step struct {
	action    action
	candidate int           // for actionSend
	delay     time.Duration // for actionPause
}

type action uint8

const (
	actionWait    action = iota // wait for a response or for the deadline
	actionSend                  // send the request to a candidate
	actionPause                 // sleep, then call onPauseEnd
	actionSucceed               // return the last response
	actionGiveUp                // return an error: no attempt is pending and none is left
)

// verdict classifies the response to one attempt.
type verdict uint8

const (
	verdictOK             verdict = iota
	verdictFailed                 // not applied; another node may succeed
	verdictUnknown                // may have been applied; a retry can find out
	verdictOverloaded             // not applied; may succeed later
	verdictRejected               // not applied; every node would reject it
	verdictAborted                // not applied, and no other attempt ever will be
	verdictHistoryExpired         // may have been applied; no node can find out
)

func (c *retryState) start() step { return c.advance() }

// advance moves to the next candidate, or to the second round.
func (c *retryState) advance() step {
	switch {
	case c.stopped || c.attemptsLeft == 0:
	case c.next < c.candidates:
		c.next++
		c.attemptsLeft--
		return step{action: actionSend, candidate: c.next - 1}
	case c.pending == 0 && !c.secondRound && (!c.sentAny || c.takeToken()):
		c.secondRound, c.next = true, 0
		if c.sawFull {
			return c.advance()
		}
		return step{action: actionPause, delay: roundPause}
	}
	if c.pending > 0 {
		return step{action: actionWait}
	}
	return step{action: actionGiveUp}
}

// hasNextCandidate reports whether the current round can make another attempt.
func (c *retryState) hasNextCandidate() bool {
	return c.next < c.candidates && c.attemptsLeft > 0 && !c.stopped
}

// onPauseEnd is called when the delay of an actionPause has elapsed.
func (c *retryState) onPauseEnd() step { return c.advance() }

// onSent is called when the candidate's session has accepted the attempt.
func (c *retryState) onSent() step {
	c.sentAny = true
	c.pending++
	return step{action: actionWait}
}

// onSendFailed is called when the candidate's session did not accept the attempt. full reports
// whether the reason was the in-flight limit.
func (c *retryState) onSendFailed(full bool) step {
	c.sawFull = c.sawFull || full
	return c.advance()
}

// onWithdrawn is called when an attempt ended before it was written to the stream, so the node
// cannot have received it.
func (c *retryState) onWithdrawn() step {
	c.pending--
	return c.advance()
}

// onStreamLost is called when the stream broke after the attempt was written to it.
func (c *retryState) onStreamLost() step {
	c.pending--
	c.ambiguous = true
	return c.advance()
}

// onHedgeTimer is called when the latest attempt has outlasted its hedge delay. If free is set, the
// hedged attempt does not cost a token, because the slow node seems dead and the total load does
// not increase.
func (c *retryState) onHedgeTimer(free bool) step {
	if c.hasNextCandidate() && (free || c.takeToken()) {
		return c.advance()
	}
	return step{action: actionWait}
}

// onResponse is called for each response. retryAfter is used only with verdictOverloaded.
func (c *retryState) onResponse(v verdict, retryAfter time.Duration) step {
	c.pending--
	switch v {
	case verdictOK:
		return step{action: actionSucceed}
	case verdictRejected:
		c.stopped = true
	case verdictAborted:
		c.stopped, c.ambiguous, c.pending = true, false, 0
	case verdictHistoryExpired:
		c.stopped, c.ambiguous = true, true
	case verdictUnknown:
		c.ambiguous = true
	case verdictOverloaded:
		if c.stopped || c.attemptsLeft == 0 || !c.takeToken() {
			c.stopped = true
			break
		}
		if c.next == c.candidates {
			c.next = 0
		}
		return step{action: actionPause, delay: retryAfter}
	}
	return c.advance()
}

// onHotKey is called instead of onResponse if a node has rejected an attempt because its key is
// hot. The operation pauses, twice as long each time, and continues with the given candidate. It
// spends no token, because a hot key would otherwise leave none for the other keys. It stops if the
// pause and its jitter would use up the time that is left.
func (c *retryState) onHotKey(candidate int, retryAfter, left time.Duration) step {
	c.pending--
	c.hotKeyPause = max(retryAfter, min(2*c.hotKeyPause, maxHotKeyPause))
	c.stopped = c.stopped || c.attemptsLeft == 0 || 2*c.hotKeyPause > left
	if c.stopped {
		return c.advance()
	}
	c.next = candidate % c.candidates
	return step{action: actionPause, delay: c.hotKeyPause}
}

// otherAttemptMayApply reports whether an attempt other than the one whose response is being
// handled may have been applied, or may still be.
func (c *retryState) otherAttemptMayApply() bool { return c.ambiguous || c.pending > 1 }

// outcome returns the outcome of the operation if it were to end now without success.
func (c *retryState) outcome() Outcome {
	if c.ambiguous || c.pending > 0 {
		return Unknown
	}
	return Failed
}
