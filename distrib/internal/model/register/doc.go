// Package register implements linearizable operations. Each key has one register, whose value is
// the key's whole record. The protocol is CASPaxos (Rystsov, "CASPaxos: Replicated State Machines
// without logs", 2018): an independent instance of Paxos (Lamport, "Paxos Made Simple", 2001) per
// key, in which a proposer applies a function to the current value and proposes the result. There
// is no log and no leader. The acceptors of a key are its owners, the nodes in its preference list.
//
//	p := register.NewProposer(node, incarnation, register.Group{Epoch: e, Replicas: owners}, earlier)
//	effects := p.Submit(clock.Tick(), op)      // requests to send and results to return
//	step := state.Step(fence, request, record) // on each owner: persist, then send step.Reply
//	effects = p.HandleReply(clock.Tick(), from, &step.Reply)
//
// Proposer, State and Value are pure state machines. They read no clock, start no goroutine and do
// no I/O. A Proposer is not safe for concurrent use, and a node must have at most one per key.
//
// # Overview
//
//	client          proposer                    owner 1    owner 2    owner 3
//	  |                |                           |          |          |
//	  |---operation--->|                           |          |          |
//	  |             1. |---Prepare(b)------------->|--------->|--------->|
//	  |                |                           | fsync    | fsync    |
//	  |                |<--promise, last accepted--|<---------|          |
//	  |             2. | choose the base value     |          |          |
//	  |             3. | v = apply(base, ops)      |          |          |
//	  |             4. |---Accept(b, v, b')------->|--------->|--------->|
//	  |                |                           | fsync    | fsync    |
//	  |                |<--accepted b, promise b'--|<---------|          |
//	  |<----result-----| 5. v is decided           |          |          |
//	  |             6. |---Decision(b)------------>|--------->|--------->|
//	  |                |                           |          |          |
//	  |---operation--->| the next round needs no Prepare for ballot b'   |
//
// A round has these steps:
//
//  1. The proposer picks a new ballot b and sends Prepare. An owner that has promised no higher
//     ballot promises to reject everything below b, and reports the ballot and value that it
//     accepted last.
//  2. When a quorum has promised, the proposer takes the value with the highest accepted ballot as
//     its base. It adds the unmerged writes, which those owners have in their records but the base
//     lacks.
//  3. The proposer applies the queued operations to the base in order (Apply). The result is v.
//  4. The proposer sends Accept. An owner that has promised no higher ballot stores v at ballot b.
//     It also promises b', the proposer's ballot immediately above b.
//  5. When a quorum has accepted, v is decided and the proposer answers all operations of the
//     round.
//  6. The owners learn of the decision from the proposer's next request, or from a Decision
//     message. They merge v into the record that serves eventual reads. Until then, a quorum read
//     notices the accepted value and reads the register (quorum/unlearned.go).
//
// The promises of step 4 replace step 1 of the same proposer's next round, which therefore needs
// only one fsync. They hold until another proposer prepares or the topology epoch changes. Such a
// round still asks a quorum for unmerged writes (Query), unless the key's namespace allows none.
//
// If the proposer's own node is an owner, the other owners omit a large value (LargeBytes) from
// their promises. If the local owner does not supply the base, the proposer repeats the Prepare to
// an owner that has it, as if that owner's promise had been lost. The proposer proposes nothing
// until it has the base. The other owners also omit the bytes of unmerged writes, and the proposer
// repeats its request to an owner that reports a write that it lacks.
//
// The caller may send each request to a quorum only, and contact the remaining owners if one does
// not answer. An owner that was not sent the Accept receives the value with the decision
// (Decision.Value). It behaves as if the Accept had been delayed until then.
//
// # Reads
//
// A read changes nothing, and neither does a write whose condition fails, but both must be
// linearizable. The proposer answers them from a value only if a quorum reports, after the
// operation arrived, that the value's ballot is the highest that it has accepted (Query). Otherwise
// the value may be undecided, and the proposer first proposes it again. The same holds for
// unmerged writes: the proposer answers from them only if a quorum stores them durably, and
// otherwise decides a value that includes them. "Versions and eventual writes" adds a condition.
// Reading a key that is absent, or that has had only eventual writes, normally writes nothing.
//
// # Contention
//
// When many clients compare-and-swap one key, only one of them succeeds per round. If the proposer
// reported all failures at once, all clients would retry against the same new value, and all but
// one would fail again. The proposer therefore holds the failures back and releases one per round,
// or more if the released clients do not retry (Proposer.ReleaseFailed). A released failure carries
// the value that is current at its release. If the condition holds again by then, the proposer
// executes the operation instead. Failures with a higher Operation.Attempt are released first, and
// package linear then reserves the key for that client's next attempt.
//
// An operation may arrive while the write that defeats it is in flight. The proposer answers it
// together with the next write, whose round confirms the value, and saves a separate Query.
//
// A read-modify-write client that can work from any value need not wait for a decision
// (Operation.AllowUncommitted). The proposer returns the value that the key will have once all
// pending writes are decided, and the client computes its update from that. The proposer serves
// these clients one at a time, each as soon as the previous one has submitted its write. Their
// writes therefore do not conflict, and one round commits all writes that arrived during the
// previous round. Each write names its predecessor (IfWritten), so it cannot take effect unless the
// predecessor does. The pipeline is suspended while a client that needs a committed value waits.
//
// # Transactions
//
// Package txn builds transactions from three operations: Intend, Resolve and Release. They
// change only the Value, so Paxos treats them like any other operation.
//
// # Size
//
// A value is limited to MaxBytes. The register rejects a write that would exceed the limit.
// Eventual writes can exceed it without the register. The proposer then proposes nothing and fails
// every round, unless its writes replace enough siblings.
//
// # Outcomes and retries
//
// The outcome is OK if the operation was ordered against a decided value. It is FAILED if the
// operation was never part of a proposal, or only of proposals that every owner rejected or never
// received. In every other case it is UNKNOWN.
//
// The proposer can safely retry a preempted round. Once a quorum has promised a higher ballot, a
// proposal below that ballot is either contained in the new base, or is ruled out for good when the
// new round is decided. A value records the IDs of its recent writes (Value.History), so the retry
// applies no write twice. Each entry has a checksum of its request, so the register can refuse a
// different write with the same ID.
//
// OpStatus looks a write up in that history. If the write has not been applied, OpStatus cancels
// it, so that a delayed attempt cannot apply it later.
//
// The history keeps an entry for at least HistoryWindow, and refuses writes if it has no room for
// theirs. After it evicts an entry, the register applies no attempt whose Since is as old as that
// entry (Value.EvictedUpTo).
//
// # Versions and eventual writes
//
// The versions that a register writes take their dots from an actor of the register's own, with
// node ID 0. The register's values form a chain in which each is computed from the previous one, so
// one counter in the value is enough. A dot in a value that was never decided may be issued again.
// That is harmless, because only acceptors ever see it.
//
// Eventual writes never go through the register. Replicas store them in their records, and report
// them in the replies to Prepare and Query until a decided value covers them. Every round gets such
// replies from a quorum after its operations have arrived. An operation therefore sees each
// eventual write that a majority of the owners had acknowledged by then. An eventual write that
// races with a round may become a sibling of the round's write. Two concurrent operations may
// disagree on such a write, but an operation never misses one that an earlier operation returned.
//
// A swap that has missed an eventual write must not take effect after a get has returned that
// write. A get therefore decides a value with the write, unless no other proposal can be in flight.
// None can if a quorum has made no promise, or only the promise of step 4 to the get's own node,
// which knows that it has proposed nothing under it (BallotTimes). Another node cannot know that,
// nor can the same node after a restart. New and rebuilt owners copy promises too, so that a quorum
// cannot forget one.
//
// Acceptors cannot replace the Query by rejecting a proposal that lacks one of their writes. A
// minority could accept the proposal, and a later round could then decide it.
//
// # Fencing tokens
//
// Value.Version is a counter that each write of a round and each expiry advances. Eventual writes
// do not. It depends on no clock. The history stores the version of each write, so a retry gets the
// version of its own write and never that of a later one. A key without a register has the version
// Floor.Absent. Two reads with the same version may thus return different eventual writes.
//
// A forced recovery or a restore may continue from a value that is not the latest. It therefore
// raises the floor (ring.Floor) above every version that can have been issued, and the next round
// of each register raises the value's version to Floor.Minimum.
//
// # Reaping
//
// A register is dead if all of its versions are deleted or expired, or if it holds only promises or
// cancellations. A reaping round of package topology removes dead registers in these steps, each of
// which all nodes finish before the next one starts:
//
//  1. Every node reports the highest version and the latest time among its dead registers. The
//     round publishes them as the floor (ring.Floor) of a new epoch E.
//  2. Every node, now rejecting requests from before E, marks its registers that are dead and lie
//     below the floor (State.Reapable), and those that hold only a promise.
//  3. Every owner marks the keys that another owner has marked, and adopts that owner's value.
//  4. Every owner vetoes each marked key on which another owner disagrees (State.Agrees). It adopts
//     the other owners' values again, and syncs.
//  5. A new epoch makes the floor's version the version of absent keys (Floor.Absent). Every owner
//     removes the marked registers that have no veto and are still reapable.
//
// From E on, the floor summarizes every register that may have been removed:
//   - Every write gets a version above the floor's.
//   - A value that had expired by the floor's time is expired, whatever the proposer's clock shows.
//   - A new register treats its history as evicted up to the floor's time. It applies no
//     attempt whose Since is that old, and OpStatus reports HistoryExpired for such a write.
//   - A new register issues dots above the floor's version, and its puts cover all lower dots
//     (Value.ReapedCounter). They therefore overwrite a tombstone that an owner still has, and a
//     context from before the removal covers none of them.
//   - A context with dots does not match an empty register, because its versions may have been
//     overwritten before they were reaped.
//
// # Why it is safe
//
// The argument makes these assumptions:
//   - Messages may be lost, delayed, duplicated and reordered, but are not corrupted.
//   - Nodes may crash and restart. A node keeps the data that it has fsynced, or detects that it
//     has lost its store or may have lost its last fsync (claim 8).
//   - Node IDs are never reused, and neither are the incarnations in a node's ballots, which need
//     not increase. A node that loses its store can repeat the number of a start, so it extends
//     that number with a hash (replica.ActorEpochs.StartID).
//   - A node has one proposer per key at a time. Within an incarnation, a new proposer starts above
//     every time that its predecessor used (NewProposer).
//   - Clocks need not be accurate. A ballot's time only serves to order ballots. Expiry depends on
//     the time that each operation carries (Operation.Earliest).
//
// A value is decided at ballot b when a quorum has accepted it at b. A value w descends from v if w
// is v, or was computed from v in one or more rounds. Claims 1 to 6 assume a fixed set of owners,
// where a quorum is a majority. Claims 7 to 9 extend them to owner changes and lost stores, and
// claims 10 to 12 to reaping. Claim 13 covers eventual writes.
//
// Claim 1: at most one value is proposed at each ballot. A ballot contains the ID and the
// incarnation of the proposer's node, and neither is ever reused. Within an incarnation, the
// proposer uses each time for at most one value.
//
// Claim 2: if v is decided at b, every value proposed above b descends from v. Suppose otherwise,
// and let c be the lowest ballot above b whose value does not. A quorum promised c and a quorum
// accepted b, so some owner did both. That owner accepted b before it promised c, because
// afterwards it would have rejected b. Its promise therefore reported b or a higher ballot, and the
// base of c was accepted at b or at a ballot between b and c. In the first case the base is v, by
// claim 1. In the second it descends from v, because c is the lowest counterexample. Either way the
// value at c descends from v, which is a contradiction.
//
// Claim 3: the promise of b' in the reply to an Accept at b is as good as a promise obtained by
// Prepare. The owner accepts b and promises b' in one atomic step, so the reply also reports b as
// its last accepted ballot. From then on, no owner in that quorum accepts a ballot between b and
// b'. These are the two properties of a promise that claim 2 uses.
//
// Claim 4: a read that returns the value of ballot b misses no value that was decided before the
// read arrived. Suppose that a later value w was decided by then. A quorum replied, after the read
// arrived, with b as its highest accepted ballot. One owner in that quorum had accepted w, and
// would have reported a higher ballot.
//
// Claim 5: a value that has been reported as expired never reappears. Expiry goes through consensus
// like any write: the proposer replaces the expired version with a tombstone, and no client sees
// the key as absent until that value is decided.
//
// Claim 6: a crash erases no state that a proposer has been told about. An owner makes its state
// durable before it replies. That includes rejections, because a rejection reports a promise.
//
// Claim 7: an owner change loses no decided value. A change passes through three configurations:
// the old owners, a joint configuration, and the new owners. A joint quorum is a majority of the
// old owners and a majority of the new owners (Group.Quorum), so it intersects every quorum of the
// configuration before it and of the one after it. It remains to show that the new owners find a
// value that only the old owners decided. During the joint configuration, each joining owner copies
// the acceptor state from a majority of the old owners (State.Adopt). It reads from them only after
// all owners reject requests from older epochs (the fence), so the old configuration can decide
// nothing further. For every value decided by then, the joining owner thus holds that value or a
// later one. Now take any majority of the new owners:
//   - If it includes a joining owner, that owner reports the value or a later one.
//   - If it does not, it consists of old owners, and it intersects every majority of the old
//     owners. This case needs the number of owners to drop by at most one. If it drops at all, the
//     owners that stay copy the state too, so the first case applies.
//
// Claim 8: an owner that has lost its store cannot contradict the promises and accepts that it has
// forgotten. It rejoins in an epoch that began after the loss, and rejects all requests from older
// epochs. That covers every ballot that it may have promised. Once the other owners reject those
// epochs too, it copies their state as a joining owner does. With N owners it copies from N - N/2
// of the others (rounding N/2 down). Every majority that it belonged to had at least N/2 other
// members, so that set includes one of them. Until the copy is complete, the owner handles Accept
// requests, but answers Prepare and Query only for registers in which it has accepted a value from
// the rejoin epoch or later (State.CanAnswer). Owners that have lost their stores too do not
// count as sources. If a majority has, only a forced recovery lets them vote again. An owner that
// may have lost its last fsync takes the same steps. If too few other owners are complete, it
// copies from all of them, and relies on one copy of each decided value being undamaged.
//
// Claim 9: a copied value can serve as a base, but must not count as accepted (State.Copied).
// Before it received the copy, the owner may have promised a higher ballot and reported its earlier
// state to that ballot's proposer. That proposer's value may still win over the copied one. So if a
// quorum holds a value only when copies are counted, the proposer proposes the value again before
// it answers any operation from it.
//
// Claim 10: removing a register loses no decision and breaks no promise. Suppose that an owner
// removes the value v. In step 4, every owner held v and had promised nothing from E or later, and
// all of them already rejected earlier epochs. So no other value was accepted anywhere, no earlier
// proposal can still be accepted, and every later Prepare finds v, a successor of v, or nothing.
// Thus v is as good as decided, and an owner that missed the last Accept no longer holds an older
// value. The removed promises are from epochs that the owner rejects anyway, so no delayed request
// and no cached promise can use them. The owners may now remove v at different times, or never:
//   - A quorum that includes an owner with v continues from v, as without reaping.
//   - A quorum without v includes an owner that is in the epoch of step 5, so the proposer has the
//     floor and continues from it. The key is absent in both, and the floor refuses at least the
//     attempts that the history of v refuses. The new value has a higher ballot than v.
//
// Claim 11: reaping brings no value back. An expired value in v stays expired by the floor's time.
// An owner removes a record only under the proof of package topology, and first merges v into a
// record that lacks it. The other copies of old values are dropped: a proposer keeps unmerged
// writes only for one round, an owner ignores the value in a Decision from an earlier epoch, a
// former owner deletes its registers, and a round waits for a node that is still copying registers.
// A store from before step 4 is treated as lost (topology.MinStoreEpoch).
//
// Claim 12: the version of a key never decreases. Decided values form a chain (claim 2), and the
// floor bounds the version of a removed value. It remains to show that no lower version appears
// after a quorum without a value has reported Floor.Absent. Such a quorum answers only if all its
// members reject older epochs, so no later proposer has an older floor. Otherwise the proposer
// decides a value first. Thus only a value that no quorum holds can appear, and a proposer must
// propose it again first (claim 4):
//   - If the key is absent in that value, the proposer raises its version to the floor's. It raises
//     it to Floor.Absent before it applies the operations, so that IfVersion sees no lower one.
//   - If the value is live and was written or merged from E on, its version is at least the
//     floor's.
//   - If it is live and older, a quorum had promised its ballot before step 2. Either all of that
//     quorum had a value, or one of them marked the key and all owners adopted one by step 4. In
//     both cases no quorum was without a value in step 5.
//   - A round may skip steps 2 to 4 for a key whose owners are not all up (Floor.Partial). A quorum
//     without a value then answers only if none of its members has made a promise. Otherwise the
//     proposer decides a value, which rules out the older one.
//
// Claim 13: an operation sees every eventual write that an earlier operation has returned, or a
// version that has overwritten it. The earlier operation either decided a value that covers the
// write, or found the write durably stored on a quorum. In the first case, every later base covers
// it (claims 2 and 4). In the second, one of that quorum replies to the later operation's Prepare
// or Query, and reports the write unless the base covers it. New and rebuilt owners copy records
// from the same sources as registers, and do not answer before they have them (claims 7 and 8).
//
// # Tests
//
// A model checker explores every history of small configurations, with delayed, duplicated and lost
// messages, crashes, owner changes and eventual writes. It samples the histories of larger ones,
// including reaping. The tests also enable known bugs (mutants) and require the checker to find
// each one. The scripts in testdata show the protocol message by message.
package register
