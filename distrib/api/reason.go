package api

// The values of Failure.Reason, whose comment explains them. The Go client and the HTTP API report
// the same values.
const (
	ReasonUnavailable      = "UNAVAILABLE"
	ReasonTimeout          = "TIMEOUT"
	ReasonCanceled         = "CANCELED"
	ReasonOverloaded       = "OVERLOADED"
	ReasonClockSkew        = "CLOCK_SKEW"
	ReasonTooManySiblings  = "TOO_MANY_SIBLINGS"
	ReasonHistoryExpired   = "HISTORY_EXPIRED"
	ReasonTooLarge         = "TOO_LARGE"
	ReasonInvalidArgument  = "INVALID_ARGUMENT"
	ReasonPermissionDenied = "PERMISSION_DENIED"
	ReasonMismatch         = "MISMATCH"
	ReasonAborted          = "ABORTED"
	ReasonIDReused         = "ID_REUSED"
	ReasonTicketExpired    = "TICKET_EXPIRED"
	ReasonUpgradeRequired  = "UPGRADE_REQUIRED"
)

// These reasons never appear in a Failure that a node sends over gRPC.
const (
	ReasonUnimplemented      = "UNIMPLEMENTED"       // Go client: the node does not support the request
	ReasonUnauthenticated    = "UNAUTHENTICATED"     // HTTP: the credentials are missing or invalid
	ReasonNotFound           = "NOT_FOUND"           // HTTP: the key has no value
	ReasonUnknownPath        = "UNKNOWN_PATH"        // HTTP: the API has no such path
	ReasonInternal           = "INTERNAL"            // HTTP: an unexpected error
	ReasonFailedPrecondition = "FAILED_PRECONDITION" // console: the cluster's state forbids the request
)
