// Package client is the Go client for a Cambium cluster.
//
//	c, err := client.Open(ctx, client.Options{Endpoints: []string{"10.0.0.1:7800"}})
//	if err != nil { ... }
//	defer c.Close()
//
//	_, err = c.Put(ctx, key, value, client.PutOptions{})
//	item, err := c.Get(ctx, key, client.GetOptions{})
//	value, err := item.Value() // ErrNotFound if absent, ErrSiblings after concurrent writes
//
// A Client is safe for concurrent use, and one Client per process is usually enough. It does not
// retain the keys, values and contexts that are passed to it. The caller owns all results, unless a
// method says otherwise.
//
// # Consistency
//
// Each key is stored on N replicas. The [Level] of a request selects one of two modes.
//
// By default, operations use sloppy quorums, as in Dynamo. A put overwrites the key, a delete
// removes it, and a read sees the latest acknowledged write unless a fallback node counted towards
// either quorum. Writes that are concurrent, such as those on two sides of a partition, are all
// kept, as siblings, until a later write replaces them. For a read-modify-write cycle, pass the
// Context of the [Item] to the write. It then replaces only the versions that were read.
//
// With [Linearizable], a majority of the key's replicas orders the operations on the key, using one
// Paxos register per key. [Client.CompareAndSwap] always works this way. Such an operation sees
// every earlier write at [Quorum], and a read at [Quorum] sees every earlier linearizable write,
// unless a fallback counted. A plain put that races with a swap may become a sibling. A namespace
// with distrib.PromoteAlways rules that out.
//
// A get that sets [GetOptions].MaxStaleness accepts an older result. It can be answered from the
// client's cache, if [Options].CacheBytes is set, or by one of the read replicas of a hot key.
//
// docs/cluster/rules.md has the exact rules.
//
// # Transactions
//
// [Client.Txn] reads several keys at one moment, or writes them atomically if its conditions hold.
// [Client.UpdateMany] is the read-modify-write loop on top of it. Transactions and linearizable
// operations together are strictly serializable. Other reads may see a part of a transaction.
//
// # Split keys
//
// A [SplitCounter] spreads a counter that receives many writes over several keys, and so over
// several nodes.
//
// # Errors
//
// A failed operation returns an error that is or wraps an [*Error]. Use errors.Is with
// [ErrUnavailable], [ErrTimeout] and the other sentinels to find the reason, and check
// Error.Outcome to find out whether a write may have been applied:
//
//   - [Failed]: the write was not applied and never will be. It is safe to issue it again as a new
//     operation. Reads always fail with this outcome.
//   - [Unknown]: the write may have been applied, or may still be applied later. Timeouts and
//     cancelled contexts typically end this way.
//
// After Unknown, do not repeat the write as a new operation, because it could be applied twice.
// Retry it under its identity instead, which applies it at most once:
//
//   - For an eventually consistent write, copy Error.Ticket to [PutOptions].
//   - For a linearizable write, copy Error.OpID and Error.Since, and set Retried. Alternatively
//     call [Client.OpStatus] to learn its status, or [Client.TxnStatus] for a transaction.
//
// # Routing and retries
//
// The client caches the ring, refreshes it every second, and sends each request to a replica of its
// key, which coordinates the operation. It keeps one gRPC stream per node and batches the requests
// that are waiting for that stream. Requests beyond [Options].MaxInFlight go to another node or
// wait in the client.
//
// A request goes to the key's first replica, so each node caches only its share of the values. If
// the client has several operations on the key in flight, or a backlog on that node, it uses the
// least busy replica. Linearizable operations and writes without a context stay with the first.
//
// If a request cannot be sent, the client moves on to the next node immediately. If a node does not
// respond within its hedge delay, the client also sends the request to the next node and uses the
// first successful response. The hedge delay is four times the node's recent 99th percentile
// latency, between 20 ms and 1 s. The slow node is then tried last until it answers a background
// probe. Retries that add load to the cluster are limited to about a tenth of all operations.
//
// A linearizable operation may be waiting for its turn on a contended key, so it is not hedged for
// being slow. After 100 ms the client sends the same node a linearizable get of the key. It hedges
// only if that get has not succeeded within another 200 to 500 ms.
//
// An eventually consistent write takes two requests. The first reserves a version and returns a
// ticket, and the second stores that version. All attempts of a write carry the same ticket or
// operation ID, so a retry or hedge does nothing that a single delivery could not. A conditional
// write reports a mismatch only once none of its attempts can be applied any more.
package client
