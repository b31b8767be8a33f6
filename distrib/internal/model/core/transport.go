package core

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// ErrRefused means that a request definitely had no effect, for example because the node was
// unreachable, overloaded or not an owner of the key. After any other error from a Transport, the
// request may have been applied or may still be.
var ErrRefused = errors.New("refused")

var (
	// ErrUnreachable means that the request was never sent to the node. It wraps ErrRefused.
	ErrUnreachable error = refusal("unreachable")
	// ErrTooManySiblings means that a put would exceed distrib.MaxSiblings on this node or on
	// another. It wraps ErrRefused.
	ErrTooManySiblings error = refusal("too many siblings")
	// ErrDamaged means that corruption has made the node's copy of the requested keys unusable.
	// It wraps ErrRefused.
	ErrDamaged error = refusal("the replica is damaged")
	// ErrDiskFull rejects a write of a value to a node whose disk is full. It wraps ErrRefused.
	ErrDiskFull error = refusal("no space left on device: the node accepts only deletes until its disk has space again")
	// ErrOverloaded means that the node has too many requests in flight. It wraps ErrRefused. See
	// also OverloadedError.
	ErrOverloaded error = refusal("overloaded")
	// ErrHotKey means that one key has too many operations in flight. It wraps ErrOverloaded.
	ErrHotKey = fmt.Errorf("hot key: %w", ErrOverloaded)
)

// refusal is a constant error that wraps ErrRefused without including its text.
type refusal string

// Error implements error.
func (r refusal) Error() string { return string(r) }

// Unwrap returns ErrRefused.
func (refusal) Unwrap() error { return ErrRefused }

// RetryAfter is the backoff that an overloaded node recommends to the caller.
const RetryAfter = 50 * time.Millisecond

// OverloadedError is an ErrOverloaded with the limit that was reached and a retry delay.
type OverloadedError struct {
	Detail     string // describes the limit, with numbers
	RetryAfter time.Duration
	HotKey     bool // the limit is the share of the operation's key
}

// Error implements error.
func (e *OverloadedError) Error() string {
	return fmt.Sprintf("overloaded: %s; retry in %v", e.Detail, e.RetryAfter)
}

// Unwrap returns ErrHotKey or ErrOverloaded.
func (e *OverloadedError) Unwrap() error {
	if e.HotKey {
		return ErrHotKey
	}
	return ErrOverloaded
}

// WithheldError means that an operation has failed because no memory was reserved for its record.
type WithheldError struct {
	Bytes int // the size of the record
}

// Error implements error.
func (e *WithheldError) Error() string {
	return fmt.Sprintf("the record has %d bytes, for which no memory was reserved", e.Bytes)
}

// NodeTime is a point in time on one node's monotonic clock, which stays ordered across restarts.
// It consists of the node's incarnation and the time since that incarnation started.
type NodeTime struct {
	Incarnation uint64
	Uptime      time.Duration
}

// Before reports whether m is earlier than o. Both must come from the same node.
func (m NodeTime) Before(o NodeTime) bool {
	return m.Incarnation < o.Incarnation || (m.Incarnation == o.Incarnation && m.Uptime < o.Uptime)
}

// ClockReply is a node's answer to a probe of its clock. Times are in nanoseconds since the Unix
// epoch. See package clockoffset.
type ClockReply struct {
	Wall int64 // the node's wall clock
	// Earliest and Latest bound the cluster's time as the node remembers it. They are 0 if it
	// remembers none.
	Earliest, Latest int64
	Skewed           bool // the node has found its clock to be wrong
}

// ReserveRequest asks a node for the dot and the past of a new write. The node stores nothing.
type ReserveRequest struct {
	Key  []byte
	Past vclock.Clock // the versions that the write replaces
	// Overwrite means that the write also replaces all versions that the node has stored or
	// reserved. It is then never refused for siblings.
	Overwrite bool
	// Now is the cluster's time in Unix milliseconds, or 0 if it is unknown. The write also
	// replaces the siblings that have expired by then.
	Now     int64
	HintFor uint64 // as in MergeRequest
}

// Reservation is the result of a ReserveRequest. No other write of the key ever gets its dot.
type Reservation struct {
	Dot  vclock.Dot
	Past vclock.Clock
}

// MergeRequest asks a node to merge versions into its record of a key.
type MergeRequest struct {
	Key    []byte
	Record Record
	Sync   Sync
	// HintFor is the replica for which the node acts as a fallback. The node then uses its hints
	// for that replica instead of its own records. It is 0 if the node is itself a replica.
	HintFor uint64
}

// ReadRequest asks a node for its record of a key.
type ReadRequest struct {
	Key     []byte
	HintFor uint64 // as in MergeRequest
	// Digest asks for the dots only, without the values.
	Digest bool
	// OmitValues asks for the record without the bytes of its values.
	OmitValues bool
	// AllowIncomplete accepts an answer from a node that is being rebuilt. Such a node rejects all
	// other reads, because it may lack writes that it acknowledged earlier.
	AllowIncomplete bool
	Acceptor        AcceptorQuery // ignored if HintFor is set
	// MaxBytes, if not 0, makes the node withhold a larger record. The caller can then reserve
	// memory and ask again. It does not apply with Digest or OmitValues.
	MaxBytes int
}

// ReadReply holds a record, or only its dots if the request asked for a digest.
type ReadReply struct {
	Record Record
	Dots   []vclock.Dot // in ascending order
	// HasRegister is as in Head.
	HasRegister bool
	Acceptor    AcceptorStatus // set if the request asked for it
	// Withheld is the size of the record if it exceeds ReadRequest.MaxBytes. The other fields are
	// then not set.
	Withheld int
}

// RangeHashesRequest asks a node to split a token range into at most Count subranges and to return
// a hash of each. All nodes split a range in the same way. If Count is at least 64, a range of
// several tokens has several subranges. First and Last are the upper 64 bits of tokens, and are
// inclusive.
type RangeHashesRequest struct {
	First, Last uint64
	Count       int // 1 to MaxRangeHashes
	// Delegate, if not 0, is the owner that will repair the range in the caller's place. That node
	// durably marks the range dirty, and no node returns hashes.
	Delegate uint64
}

// MaxRangeHashes is the maximum of RangeHashesRequest.Count.
const MaxRangeHashes = 1024

// RangeHash summarizes a node's records in a token range. Two nodes with equal hashes hold the same
// versions of the same keys.
type RangeHash struct {
	First, Last uint64
	Keys        int
	Bytes       int64  // total size of the keys and values of all versions
	Hash        uint64 // the sum of RecordHash over the keys
}

// MergePageRequest asks a node to merge records into its replica, in as few batches as possible.
// After any error, the node may have merged some of them.
type MergePageRequest struct {
	Entries []PageEntry // only Key and Record are used
	Sync    Sync
}

// StallTimeout is how long a request of a transfer may go without progress.
const StallTimeout = 5 * time.Second

type transferKey struct{}

// WithTransfer marks the requests under ctx as part of a transfer, such as a repair or a backup.
// Their duration depends on the data and on the link, so they need no deadline. The Transport fails
// them with context.DeadlineExceeded after StallTimeout without progress.
func WithTransfer(ctx context.Context) context.Context {
	return context.WithValue(ctx, transferKey{}, true)
}

// IsTransfer reports whether ctx descends from a result of WithTransfer.
func IsTransfer(ctx context.Context) bool { return ctx.Value(transferKey{}) != nil }

// Transport sends requests to nodes, including the local one. A call returns when its context is
// done, at the latest. After a call has succeeded, the caller may reuse the request and its byte
// slices.
type Transport interface {
	Reserve(ctx context.Context, to uint64, r *ReserveRequest) (*Reservation, error)
	// Merge returns the number of siblings in the node's record afterwards; see CountSiblings.
	Merge(ctx context.Context, to uint64, r *MergeRequest) (siblings int, err error)
	Read(ctx context.Context, to uint64, r *ReadRequest) (*ReadReply, error)
	RangeHashes(ctx context.Context, to uint64, r *RangeHashesRequest) ([]RangeHash, error)
	Keys(ctx context.Context, to uint64, r *KeysRequest) (Page, error)
	// MergePage returns the number of entries that have added a version.
	MergePage(ctx context.Context, to uint64, r *MergePageRequest) (changed int, err error)
}

// AsyncTransport is a Transport with callback-based methods, so that the caller needs no goroutine
// per request. These methods must not be used for the local node.
//
// A request is sent before the method returns or soon afterwards, and stays in flight until
// deadline. A slow link postpones the deadline while it carries the request or its reply. done is
// called exactly once, at most a second or two after the deadline, and possibly before the method
// returns. It must not block, because that would delay other replies.
type AsyncTransport interface {
	Transport
	StartReserve(deadline time.Time, to uint64, r *ReserveRequest, done func(*Reservation, error))
	StartMerge(deadline time.Time, to uint64, r *MergeRequest, done func(siblings int, err error))
	StartRead(deadline time.Time, to uint64, r *ReadRequest, done func(*ReadReply, error))
}

// RegisterTransport sends Paxos messages and forwarded operations, as encoded by package register,
// to any node, including the local one. The rules for done are those of AsyncTransport. The caller
// must not modify the byte slices until done is called.
type RegisterTransport interface {
	// StartStep sends a proposer's request to an acceptor. Encode request with
	// register.AppendRequest, and decode reply with register.DecodeReply.
	StartStep(deadline time.Time, to uint64, key, request []byte, done func(reply []byte, err error))
	// StartLearn sends decided values to an acceptor. Encode decisions with
	// register.AppendDecisions, and decode lagging with register.DecodeLagging.
	StartLearn(deadline time.Time, to uint64, decisions []byte, done func(lagging []byte, err error))
	// StartOperate asks a node to execute an operation with its own proposer for the key, without
	// forwarding it again. The operation is delivered at most once, so that a duplicate cannot
	// apply an operation that was reported as failed. Encode operation with
	// register.AppendOperation, and decode result with register.DecodeResult. The node may retain
	// operation even after done, so the caller must never modify it.
	StartOperate(deadline time.Time, to uint64, key, operation []byte, done func(result []byte, err error))
}
