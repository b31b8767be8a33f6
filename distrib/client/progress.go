package client

import (
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
)

// A linearizable operation is not hedged merely because it is slow. On a contended key it waits for
// its turn, and a second attempt would only join the same queue. Instead, the client sends the same
// node a progress probe, which is a linearizable get of the key. A get does not wait for a turn,
// and it succeeds only if the node can reach a majority of the key's replicas. The client hedges if
// the probe fails or stays unanswered.
//
// A get does wait for a transaction that holds the key. A transaction's probe therefore omits the
// value, which makes it a read of a majority that bypasses the key's register.
const (
	// probeAfter is the wait before each progress probe.
	probeAfter = 100 * time.Millisecond
	// The node then has its hedge delay, clamped to these bounds, to answer the probe.
	minProbeWait, maxProbeWait = 200 * time.Millisecond, 500 * time.Millisecond
	// maxProbeResults is the number of probe results that can be unread: that of the current probe,
	// and that of one that was withdrawn too late.
	maxProbeResults = 2
)

// mayWaitForTurn reports whether a node may hold back the response to a linearizable request.
func mayWaitForTurn(r *api.SessionRequest) bool {
	return r.GetGet() == nil || r.GetGet().GetUncommitted()
}

// awaitProgress schedules the next progress probe for t, the latest attempt.
func (o *operation) awaitProgress(t *attempt, now time.Duration) {
	o.withdrawProbe()
	o.checkAt = now + probeAfter
	o.hedgeAt = o.checkAt + probeWait(t)
}

// probeWait returns how long t's node has to answer a progress probe, which may queue behind t.
func probeWait(t *attempt) time.Duration {
	return min(max(t.node.hedge.forSize(0), minProbeWait), maxProbeWait) + time.Duration(t.size)*delayPerByte/4
}

// probeProgress sends a progress probe to t's node. A plain get serves as its own probe.
func (o *operation) probeProgress(t *attempt, now time.Duration) {
	o.hedgeAt = now + probeWait(t)
	o.checkAt = o.hedgeAt
	if o.progress != nil || !mayWaitForTurn(t.request) {
		return
	}
	get := &api.GetRequest{Namespace: o.client.opts.Namespace, Key: o.key, Level: Level{Consistency: Linearizable}.toProto(), AcceptCollections: true}
	get.OmitValues = t.request.GetTxn() != nil
	p := &attempt{probe: true, results: o.results, request: &api.SessionRequest{
		TimeoutMs: uint32(ceilMillis(o.hedgeAt - now)), AcceptChunks: true, Op: &api.SessionRequest_Get{Get: get},
	}}
	if t.node.submit(p, true) == nil {
		o.progress = p
	}
}

// onProgress handles the result of a progress probe. Only a success postpones the hedge.
func (o *operation) onProgress(r attemptResult) {
	if r.attempt != o.progress {
		return
	}
	o.progress = nil
	// The latest attempt has no session, and no node, if it is a hedge that could not be sent.
	if t := &o.attempts[o.numAttempts-1]; r.response.GetGet() != nil && o.hedgeAt != 0 && t.session != nil {
		o.progressAt = r.at
		o.awaitProgress(t, r.at)
	}
}

// timedOutInQueue reports whether the operation has run out of time while its node was answering
// progress probes.
func (o *operation) timedOutInQueue() bool {
	now := o.client.now()
	return o.progressAt != 0 && now-o.progressAt < probeAfter+maxProbeWait && now >= o.deadline-2*deadlineMargin
}

func (o *operation) withdrawProbe() {
	if o.progress != nil {
		o.progress.withdraw(false)
		o.progress = nil
	}
}
