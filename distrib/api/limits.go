package api

// Limits that nodes enforce. By default gRPC refuses to receive messages over 4 MiB, so a client
// should pass grpc.MaxCallRecvMsgSize(MaxResponseBytes).
const (
	// MaxSessionOperations is the number of operations that a node accepts concurrently on one
	// session. It rejects further ones with the reason OVERLOADED.
	MaxSessionOperations = 1024
	// MaxSessionBytes limits the total size of the requests in flight on one session. The node's
	// setting operations.bytes usually takes effect first.
	MaxSessionBytes = 128 << 20
	// MaxBatchKeys is the largest number of keys in a batch.
	MaxBatchKeys = 4096
	// MaxRequestBytes is the size of the largest request message. A client must split a larger
	// batch. A request for a scan or a watch has at most 16 KiB. Most requests to other services
	// have at most 1 MiB.
	MaxRequestBytes = 32 << 20
	// MaxResponseBytes is the size of the largest response message. It is enough for a key with
	// the maximum number of siblings, each of the maximum size.
	MaxResponseBytes = 100*(10<<20) + 64<<20
)

// TimeHeader is the name of the response header of a session that holds the cluster's time, in
// decimal milliseconds since the Unix epoch. A node with a skewed or unchecked clock omits it.
const TimeHeader = "cambium-time"

// ClusterHeader is the name of an optional request header that holds a cluster ID, as in
// RingResponse. A node of another cluster rejects the call with UNAVAILABLE. Send it to be safe
// from a node that has taken over the address of a member.
const ClusterHeader = "cambium-cluster"

// NodeHeader is like ClusterHeader, but holds the name of the node that a call is meant for. A
// forwarded port or a load balancer may lead to another node after a reconnect.
const NodeHeader = "cambium-expected-node"
