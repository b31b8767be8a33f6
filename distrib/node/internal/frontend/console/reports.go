package console

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// statusReport is the cluster's status, and the caller's permissions. A page uses the permissions
// only to hide what would be refused.
type statusReport struct {
	Status        json.RawMessage `json:"status"`           // an api.StatusResponse
	Caller        string          `json:"caller,omitempty"` // empty without TLS
	Now           int64           `json:"now"`              // the cluster's time in Unix milliseconds
	CanMonitor    bool            `json:"canMonitor"`
	CanAdminister bool            `json:"canAdminister"`
	Readable      []string        `json:"readable"` // namespaces; "" stands for the keys outside any
	Writable      []string        `json:"writable"`
	Ordered       []string        `json:"ordered,omitempty"` // the readable namespaces that are ordered
}

func (c *Console) getStatus(r *http.Request) (any, error) {
	caller := callerOf(r)
	report := statusReport{CanMonitor: caller.CanMonitor(), CanAdminister: caller.CanAdminister(), Readable: []string{}, Writable: []string{}}
	if caller != nil {
		report.Caller = caller.String()
	}
	for _, ns := range slices.Concat(core.Namespaces{{}}, c.node.Topology().Namespaces) {
		if caller.CanRead(ns.Name) {
			report.Readable = append(report.Readable, ns.Name)
		}
		if caller.CanRead(ns.Name) && ns.Ordered {
			report.Ordered = append(report.Ordered, ns.Name)
		}
		if caller.CanWrite(ns.Name) {
			report.Writable = append(report.Writable, ns.Name)
		}
	}
	encoded, err := c.status.get(c.encodeStatus)
	report.Status, report.Now = encoded.redacted, c.node.Now().UnixMilli()
	if caller.CanAdminister() {
		report.Status = encoded.full
	}
	return report, err
}

// encodedStatus holds an api.StatusResponse for administrators, and for all other callers.
type encodedStatus struct{ full, redacted json.RawMessage }

func (c *Console) encodeStatus(ctx context.Context) (e encodedStatus, _ error) {
	s, err := c.node.Status(ctx, &api.StatusRequest{})
	if err != nil {
		return e, err
	}
	if e.full, err = protoJSON(s); err != nil {
		return e, err
	}
	Redact(s)
	e.redacted, err = protoJSON(s)
	return e, err
}

// Storage describes a node's storage engine. Its counters start at zero when the node starts.
type Storage struct {
	Millis        int64   `json:"ms"` // the time of the sample, by the node's clock
	DiskBytes     int64   `json:"diskBytes"`
	MemtableBytes int64   `json:"memtableBytes"`
	BlobBytes     int64   `json:"blobBytes"`
	Levels        []Level `json:"levels"`

	Flushes     int64  `json:"flushes"`
	Compactions int64  `json:"compactions"`
	Moves       int64  `json:"moves"`   // compactions that rewrote nothing
	Running     int    `json:"running"` // flushes and compactions
	DebtBytes   int64  `json:"debtBytes"`
	Stalls      int64  `json:"stalls"`
	StallCause  string `json:"stallCause"` // empty unless writes are stalled now

	UserBytes int64     `json:"userBytes"` // keys and values given to the engine
	Written   []Written `json:"written"`
}

// Level is one level of the LSM tree. A compaction is due at a score of 1.
type Level struct {
	Tables int     `json:"tables"`
	Bytes  int64   `json:"bytes"`
	Score  float64 `json:"score"`
}

// Written counts the bytes that went to disk for one cause. It mirrors engine.WriteStatsRow.
type Written struct {
	Cause  string `json:"cause"`
	Level  int    `json:"level"`
	Reason string `json:"reason"`
	Bytes  int64  `json:"bytes"`
}

// WriteCauses lists the values of Written.Cause in the order of history.Counters.Written, whose
// last element stands for all other causes.
var WriteCauses = []string{"wal", "flush", "compaction", "blob"}

func (c *Console) getStorage(r *http.Request) (any, error) {
	m, err := c.selectedNode(r)
	if err != nil {
		return nil, err
	}
	return ask[*Storage](r.Context(), c, m, topicStorage, nil), nil
}
