package sim

import (
	"fmt"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/testing/check"
)

// The formatters in this file are types rather than functions, so that formatting happens only if
// the trace is printed.

// shortOp formats an operation ID as package check does.
type shortOp distrib.OpID

func (op shortOp) String() string { return check.ShortOp(distrib.OpID(op)) }

type shortOps []distrib.OpID

func (ops shortOps) String() string {
	var list []string
	for _, op := range ops {
		list = append(list, check.ShortOp(op))
	}
	return "[" + strings.Join(list, " ") + "]"
}

// recordString formats the versions of a record.
type recordString core.Record

func (r recordString) String() string {
	var list []string
	for _, v := range r {
		list = append(list, check.ShortOp(v.Op)+"="+v.Dot.String())
	}
	return "{" + strings.Join(list, " ") + "}"
}

// describeRequest formats the next attempt of an operation.
type describeRequest struct{ *operation }

func (x describeRequest) String() string {
	level := fmt.Sprintf("%q %s strict=%t", x.Key, x.level.Consistency, x.level.Strict)
	switch {
	case !x.writes():
		return "get " + level
	case x.askStatus:
		return "status of " + check.ShortOp(x.Op)
	}
	return fmt.Sprintf("write %s %s %s delete=%t ttl=%v retried=%t %s", check.ShortOp(x.Op), level, x.If, x.Delete,
		time.Duration(x.TTL), x.uncertain, shortOps(x.Read))
}
