// Package txn is the protocol of transactions on several keys. It is two-phase locking over the
// registers of package register, with a redo record whose write is the commit point. Any node can
// finish or abort a transaction, as in Percolator (Peng and Dabek, "Large-scale Incremental
// Processing Using Distributed Transactions and Notifications", 2010).
//
//	result, err := txn.Snapshot(registers, request)            // if it only reads
//	result, err = txn.Try(registers, request, slot, attempt)   // repeat after ErrConflict
//
// The functions read no clock, start no goroutine and do no I/O. They reach the cluster only
// through Registers, so their steps depend only on their arguments and on the replies. Package
// coord/txn runs them on a node, and the exploration in this package runs them in every order.
//
// # State
//
// An intent (register.Intent) marks a key as held by one attempt. It has no value, so no read can
// see a write that is not committed.
//
// A slot is a key in a hidden namespace (core.SlotKey). One node runs consecutive attempts in it.
// Its value is absent, or is the commit record of an attempt: the operations that apply its writes.
//
// # An attempt
//
//	coordinator              key 1      key 2      slot
//	  1. |--- Intend ---------->|--------->|         |
//	     |<-- records ----------|<---------|         |
//	  2. | decide the writes    |          |         |
//	  3. |--- put if version --------------------->  |    the transaction takes effect
//	  4. |--- Resolve --------->|--------->|         |
//	     | reply                |          |         |
//
// The steps are:
//
//  1. The coordinator stores an intent on every key, also on those that it only reads. Each intent
//     names the slot and its current version. A key that another attempt holds makes the step wait.
//  2. It computes the writes from the records.
//  3. It writes the commit record, on the condition that the slot still has that version. An
//     attempt without writes stores a tombstone instead, which proves that it held all keys at
//     once.
//  4. It resolves the written keys and releases the others. It reports success only when all writes
//     are resolved, so that later quorum reads see them.
//
// Every linearizable operation on a held key waits for step 4. A node that has waited long enough
// pushes the attempt: it moves the slot past the intent's version, which aborts the attempt unless
// that has committed (Abort). It then resolves or releases the key (End).
//
// A transaction that only reads first tries Snapshot, which reads all keys twice and succeeds if
// none has changed. After repeated conflicts, the caller falls back to Try. If it uses intents
// after all, step 2 comes last.
//
// # Why it is safe
//
// A register may execute a message at any later time, any number of times, or never.
//
//  1. A slot's version never decreases (claim 12 in package register). Step 3 and Abort both raise
//     it, on the condition that it is unchanged. At most one of them succeeds, so an attempt's
//     outcome is final without a clock.
//  2. An intent ends only after its slot has moved, or if its coordinator will never commit. An
//     attempt that commits therefore holds all of its keys, unchanged since step 1, at step 3. That
//     moment lies between the request and the reply, so transactions are strictly serializable.
//  3. A commit record is overwritten only after all of its writes are resolved. Without its record,
//     an intent has thus either been aborted or been stored by a delayed Intend.
//  4. A delayed Intend cannot repeat a write, because the write has raised the key's version above
//     the one in the commit record.
//  5. Each written key records the transaction's operation ID in its history, as for a put. Intend
//     and Status conclude that the ID is absent only while no other attempt holds the key. At most
//     one attempt therefore commits.
//  6. A key's version grows with each write. If both reads of a snapshot agree, all keys had those
//     records at the moment between them.
//
// Eventual writes do not wait for an intent. One that races with a transaction becomes a sibling.
package txn
