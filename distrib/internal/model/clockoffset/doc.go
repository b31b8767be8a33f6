// Package clockoffset measures a node's wall clock against those of its peers, and provides the
// time by which the node starts TTLs, judges expiry and reaps. One wrong clock cannot move that
// time by more than half of Options.MaxOffset, so it cannot move an expiry by more than MaxOffset.
//
//	m := clockoffset.New(clockoffset.Options{Read: read, Peers: peers, Send: send})
//	m.Poll()            // every PollInterval
//	reply := m.Answer() // when a peer's probe arrives
//	now, err := m.Now() // judge expiry by now.Earliest, and start a TTL at now.Latest
//
// A Monitor is safe for concurrent use. It starts no goroutine and sets no timer.
//
// # Measurement
//
// A probe asks a peer for its wall clock. The peer read that clock at some point during the round
// trip, so the result is an interval (Cristian, "Probabilistic clock synchronization", 1989). The
// monitor stores the interval relative to the local monotonic clock. It therefore notices a jump of
// the local wall clock on the next reading, without waiting for a probe.
//
// # The cluster's time
//
// The cluster's time is the median of the node's own clock and the sampled peers' clocks. It is an
// interval too. The node uses its own clock if that is certain to be close to the median, and
// otherwise the nearest time that is. If the interval is wider than MaxOffset, there is no such
// time. The node then uses the last narrow interval if that is less than a minute old. Otherwise
// the offset cannot be measured, and values may expire late, but not early.
//
// Whenever the interval is narrow, the node remembers the cluster's time. The number of peers that
// have answered recently determines the rest:
//
//   - Two or more. If most of them certainly differ from the node's clock by more than MaxOffset,
//     the node is skewed: Now returns ErrSkewed.
//   - One. Two clocks have no majority, so neither node is skewed. The times that the two nodes
//     remember also count towards the median, which outvotes a clock that has jumped. If they
//     remember none, the interval spans both clocks, and values expire late instead of early.
//   - None. The node continues from the time that it remembers, or else from its own clock. After a
//     minute, or if it remembers none, its readings are no longer Checked.
//
// A node without peers trusts its own clock.
package clockoffset
