// Package topology changes the membership of a cluster while it serves reads and writes. Nodes can
// join, leave, replace each other or change weight, and the replication factor can change. The
// package also reaps dead keys, because reaping uses the same epochs and fences.
//
// Planning is a pure function of the topology:
//
//	plan, err := topology.NewPlan(t, changes, isDown)
//	t = plan.Commit(driver) // the topology of the first stage
//
// Each node runs one Rebalancer, which does that node's share of the work:
//
//	r, err := topology.New(topology.Options{Self: 1, Node: node, Meta: meta, ...})
//	err = r.Adopt(t)          // call with every new topology
//	go r.Run(ctx)             // runs until ctx is done
//	view, release := r.View() // call for each operation
//
// A Rebalancer is safe for concurrent use. A published core.Topology is immutable, so the functions
// that change one return a copy.
//
// # Epochs, views and fences
//
// Every topology has an epoch, and a new topology replaces the previous one by compare-and-set in
// the metadata store. Nodes learn of new epochs at different times and may skip some. Two
// mechanisms make that safe.
//
// An operation pins one view (a ring.View, which maps keys to owners) from start to finish. A
// node's oldest epoch is the epoch of the oldest view that is still pinned there, or its current
// epoch if no older view is pinned.
//
// Every message between nodes carries the sender's oldest epoch. The receiver refuses a request
// whose epoch is below Topology.Fence. The fence stops delayed requests, and requests from a node
// that was paused or partitioned. A node remembers its fence across restarts.
//
// An operation with a new view can therefore send an old epoch. A node reports that epoch to the
// driver until the operation unpins its view, so that the next fence does not refuse its requests.
//
// # Nodes that are down
//
// In a large cluster, some node is always down. A key's versions can be stored only on its holders
// (ring.Ring.Holders): its N owners and the N fallbacks that follow them. Any other node can affect
// the key only through requests to the holders, which the fence stops. Safety therefore never
// depends on such a node. A driver still waits for every node that answers, so that a new fence
// does not fail its operations. It remembers which nodes have finished a stage, so they need not
// be up at the same time.
//
// # Rebalancing
//
// A topology change moves all affected ranges through five stages together. Each stage starts a new
// epoch.
//
//	stage    write-both --> stream --> verify --> switch --> clean-up --> (done)
//	writes   |<------------- old and new owners ------->|<-- new owners ------->
//	reads    |<---------- old owners --------->|<-------- new owners ---------->
//	abort    |<----------- possible ---------->|
//
// The stages are:
//
//  1. Write-both. A write succeeds only if W old owners and W new owners store it.
//  2. Stream. Each new owner copies the records and the registers of its new ranges from the old
//     owners. It starts a range once that range's old owners have adopted the stage and finished
//     all earlier requests.
//  3. Verify. Each new owner repeats the exchange with the old owners until it finds no difference
//     other than concurrent writes.
//  4. Switch. Reads go to the new owners. Writes still go to both sets, because some nodes may
//     still read from the old owners. A second epoch fences those reads.
//  5. Clean-up. Writes go to the new owners only, and a second epoch fences the writes to both
//     sets. A node that lost a range then pushes its copy to the new owners and deletes it. A
//     former fallback waits until its hints for the range are delivered. A leaving node also waits
//     until its dirty slots are repaired.
//
// One node, the driver, polls the participants: the old and the new members. It publishes the next
// stage once every participant that it does not skip has adopted the current stage, has no view
// pinned from before it, and has finished its stage task. The new topology raises the fence to the
// epoch in which the finished stage began.
//
// The stage is stored in the metadata store, and each node stores its progress within the stage. A
// node that restarts therefore resumes its task, and another participant takes over from a driver
// that is down.
//
// The protocol maintains these invariants:
//
//   - When a range starts streaming, its old owners refuse writes that target only them. Every
//     acknowledged write is therefore either streamed or written to the new owners directly.
//   - No read goes to a new owner before that owner has stored its ranges durably.
//   - No old owner answers an outdated read once writes have stopped going to it.
//   - A node deletes a range only after the range's owners have its records durably.
//
// A stage waits for a participant that is down only if it holds a range that changes (see
// roles.required). Streaming and verifying wait for the new owners, and each of their ranges waits
// for its own old owners. The fenced switch waits for the old owners, and the fenced clean-up for
// the former holders. No stage waits for a node that the change itself removes as dead
// (core.Change.Dead). The other nodes refuse all requests from such a node. If it comes back and
// learns of the change, it stops serving clients.
//
// A plan may not remove so many dead owners of a range that the others could all have missed a
// quorum write. Only ForceRecovery does that, and it raises the fencing versions of all keys.
//
// # Reaping
//
// A tombstone is a record whose versions are all deleted or expired. It is safe to remove only when
// no version that it overwrote exists anywhere: on an owner, in a hint, in a running operation or
// in a message. Such a version, called a zombie, would otherwise resurrect the key. No grace period
// can prove that all zombies are gone, so reaping proves it with epochs and fences.
//
// The first member that is up drives a round of seven stages. Each stage starts a new epoch
// and raises the fence to the previous one. In every stage, a node first waits until it has no
// older view pinned.
//
//	mark --> share --> settle --> drain --> confirm --> fence --> remove
//	         \_______________________/      \_______________/
//	          clear zombies from owners,     wait out and fence
//	          operations and hints           hint deliveries
//
// The stages are:
//
//  1. Mark. Each node records which of its records are tombstones, and measures its dead registers.
//     It makes a register absorb a tombstone that the register lacks. If no node has a tombstone or
//     a dead register, the round ends here. Otherwise the next epoch raises the floor (ring.Floor)
//     to cover them. Coordinators then refuse earlier tickets, whose writes could be zombies.
//  2. Share. The owners of each range repair it. Afterwards they all have the tombstones, so no
//     owner returns a zombie.
//  3. Settle. Operations that may have read a zombie from an owner finish. Each node marks its
//     registers that lie below the floor.
//  4. Drain. The fence now refuses delayed requests from those operations. Each node waits until it
//     has no hints for the round's keys, and drops the data that it does not own. It then marks
//     the keys that the other owners have marked, and adopts their registers.
//  5. Confirm. Each node checks that it has served no hint since the share stage, because the
//     reader could have copied a zombie into another hint. Hint deliveries finish.
//  6. Fence. The fence now refuses delayed requests from those deliveries. Each node vetoes the
//     marked keys on whose registers the owners disagree, and syncs its store.
//  7. Remove. Each node deletes the marked records and registers that have no veto and have not
//     changed since they were marked.
//
// Package register explains why it is safe to remove a register.
//
// The proof for a key involves only its holders. A round therefore skips a node that is down, is
// stuck, has restarted, or is the target of a hint that was served (core.Reaping.Skipped). It
// removes no key that such a node holds. If that would leave no keys, the round waits for a node
// that is down or stuck, and is abandoned in the other cases. It is also abandoned if anything else
// starts a new epoch. A round that is abandoned before the remove stage removes nothing.
//
// An aborted change or a forced recovery has no clean-up stage, so it can leave versions on nodes
// that are not holders. No round removes anything until each of those nodes has finished a drain
// stage (core.Reaping.Unswept).
//
// The proof relies on one rule that all other packages must follow: code that carries a record from
// one node to another must keep a view pinned while it does so. The decisions of linearizable
// writes are the exception. Their receiver drops the record if it is from an earlier epoch.
package topology

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// allNodes returns the members and the joining nodes of t, without duplicates.
func allNodes(t *core.Topology) []core.Member {
	all := slices.Clone(t.Members)
	for _, m := range t.Joining {
		if !hasMember(all, m.ID) {
			all = append(all, m)
		}
	}
	return all
}

// participants returns the nodes that a driver polls. For a topology change, these are the old and
// the new members, minus the nodes that it removes as dead. Otherwise they are all nodes.
func participants(t *core.Topology) []core.Member {
	c := t.Change
	if c == nil {
		return allNodes(t)
	}
	return slices.DeleteFunc(allNodes(t), func(m core.Member) bool {
		waiting := hasMember(t.Joining, m.ID) && !hasMember(t.Members, m.ID) && !hasMember(c.Next, m.ID)
		return waiting || slices.Contains(c.Dead, m.ID)
	})
}

// idsOf returns the IDs of the members.
func idsOf(list []core.Member) []uint64 {
	ids := make([]uint64, len(list))
	for i, m := range list {
		ids[i] = m.ID
	}
	return ids
}

// union returns the IDs that are in any of the lists, in ascending order.
func union(lists ...[]uint64) []uint64 {
	all := slices.Concat(lists...)
	slices.Sort(all)
	return slices.Compact(all)
}

func hasMember(list []core.Member, id uint64) bool {
	return slices.ContainsFunc(list, func(m core.Member) bool { return m.ID == id })
}

// nameOf returns the name of a node, for use in messages.
func nameOf(t *core.Topology, id uint64) string {
	for _, m := range allNodes(t) {
		if m.ID == id {
			return m.Name
		}
	}
	return core.UnknownNodeName(id)
}
