package sim

import (
	"fmt"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// The formatters in this file are types rather than functions, so that formatting happens only if
// the trace is printed.

// shortOp formats an operation ID as package check does.
type shortOp distrib.OpID

func (op shortOp) String() string { return check.ShortOp(distrib.OpID(op)) }

// recordString formats the versions of a record.
type recordString core.Record

func (r recordString) String() string {
	var list []string
	for _, v := range r {
		list = append(list, check.ShortOp(writerOf(v))+"="+v.Dot.String())
	}
	return "{" + strings.Join(list, " ") + "}"
}

// describeRequest formats an attempt of an operation.
type describeRequest struct {
	*operation
	kind    requestKind
	retried bool
}

func (x describeRequest) String() string {
	level := fmt.Sprintf("%q %s strict=%t", x.Key, x.level.Consistency, x.level.Strict)
	verb := "write"
	switch x.kind {
	case getRequest:
		return "get " + level
	case statusRequest:
		return "status of " + check.ShortOp(x.Op)
	case reserveRequest:
		verb = "reserve"
	}
	return fmt.Sprintf("%s %s %s %s delete=%t ttl=%v retried=%t", verb, check.ShortOp(x.Op), level, x.If, x.Delete, time.Duration(x.TTL), x.retried)
}
