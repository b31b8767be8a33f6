package api

// Limits for those who make gRPC servers and clients. gRPC's own is 4 MiB for a message that is received.
const (
	// MaxSessionOperations is how many operations a node takes of one session at a time, SessionBytes what their requests
	// may hold; its answers may hold as much.
	MaxSessionOperations, MaxSessionBytes = 1024, 128 << 20
	// MaxRequestBytes is the longest request: a batch is split where its values are more.
	MaxRequestBytes = 32 << 20
	// MaxResponseBytes is the longest answer: a key with as many siblings as may be, all as large as may be.
	MaxResponseBytes = 100*(10<<20) + 64<<20
)

// TimeHeader is in the header of a session: what the node's clock shows. See kv.proto.
const TimeHeader = "cambium-time"
