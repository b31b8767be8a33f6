package console

import (
	"context"
	"net/http"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/httpapi"
)

const (
	// previewBytes is the length to which a node cuts each value. The previews of many siblings are
	// shorter, so that they total at most maxPreviewsBytes.
	previewBytes, maxPreviewsBytes = 2 << 10, 16 << 10
	// maxRecordBytes is the size of the largest record whose values a node reads for a preview.
	maxRecordBytes = 1 << 20
)

// storedCopy is one replica's record of a key.
type storedCopy struct {
	Record      []byte `json:"record"` // from core.AppendRecord, with values cut to previewBytes
	Sizes       []int  `json:"sizes"`  // of the whole values; nil if the values were not read
	HasRegister bool   `json:"has_register"`
}

// ownCopy reads this node's replica. Unlike a get, it consults no other node and repairs nothing.
func (c *Console) ownCopy(ctx context.Context, key []byte) (*storedCopy, error) {
	memory := c.memory.Reservation()
	defer memory.Release()
	reply, err := c.node.Read(ctx, &core.ReadRequest{Key: key, MaxBytes: admission.FreeBytes})
	if err == nil && reply.Withheld > 0 && reply.Withheld <= maxRecordBytes {
		size := min(2*reply.Withheld, maxRecordBytes) // the record may grow meanwhile
		if err = memory.Grow(ctx, size, 0); err == nil {
			reply, err = c.node.Read(ctx, &core.ReadRequest{Key: key, MaxBytes: size})
		}
	}
	withheld := err == nil && reply.Withheld > 0
	if withheld {
		reply, err = c.node.Read(ctx, &core.ReadRequest{Key: key, OmitValues: true})
	}
	if err != nil {
		return nil, err
	}
	own, record := &storedCopy{HasRegister: reply.HasRegister}, slices.Clone(reply.Record)
	for i := range record {
		v := &record[i].Value
		if !withheld {
			own.Sizes = append(own.Sizes, len(v.Data))
			v.Data = v.Data[:min(len(v.Data), previewBytes, maxPreviewsBytes/len(record))]
		}
	}
	own.Record = core.AppendRecord(nil, record)
	return own, nil
}

// keyReport is the state of a key on each of its replicas.
type keyReport struct {
	Token    string    `json:"token"`
	Now      int64     `json:"now"` // the cluster's time in Unix milliseconds
	Replicas []keyCopy `json:"replicas"`
	// Versions is the merge of all copies that were read. It omits expiry tombstones beside a live
	// value, and the losers of last-write-wins. Context covers exactly those copies, including the
	// omitted siblings.
	Versions    []version `json:"versions"`
	Context     []byte    `json:"context"`
	HasRegister bool      `json:"has_register"`
}

// keyCopy is the state of a key on one replica.
type keyCopy struct {
	Node     string    `json:"node"`
	Error    string    `json:"error,omitempty"`
	Complete bool      `json:"complete"` // no other replica that answered has a version that it lacks
	Versions []version `json:"versions"`

	record core.Record
}

func (c *Console) getKey(r *http.Request) (any, error) {
	name, key := r.URL.Query().Get("namespace"), []byte(r.URL.Query().Get("key"))
	if !callerOf(r).CanRead(name) {
		return nil, denied(r, "read this key")
	}
	t, placement, err := c.placement()
	if err != nil {
		return nil, err
	}
	ns, err := t.Namespaces.Find(name)
	if err == nil {
		err = ns.CheckKey(key)
	}
	if err != nil {
		return nil, httpapi.Invalid("%v", err)
	}
	stored, nodes := ns.Stored(key), nodesOf(t)
	var owners []core.Member
	for _, replica := range placement.Replicas(ring.TokenOf(stored)) {
		owners = append(owners, nodes[slices.IndexFunc(nodes, func(m core.Member) bool { return m.ID == replica.Node })])
	}
	answers := askEach[storedCopy](r.Context(), c, owners, topicCopy, stored)
	return reportOf(stored, ns, answers, newFormatter(nodes, c.node.Now().UnixMilli())), nil
}

// reportOf merges and compares the copies of a key, which is given in its stored form.
func reportOf(key []byte, ns *core.Namespace, answers []answer[storedCopy], f *formatter) *keyReport {
	report := &keyReport{Token: ring.TokenOf(key).String(), Now: f.now}
	var merged core.Record
	for _, a := range answers {
		held := decodeCopy(a)
		f.learn(held.record, a.Report.Sizes)
		merged = vclock.Merge(merged, held.record)
		report.Replicas = append(report.Replicas, held)
		report.HasRegister = report.HasRegister || a.Report.HasRegister
	}
	for i := range report.Replicas {
		held := &report.Replicas[i]
		held.Versions, held.Complete = f.versions(held.record), held.Error == "" && vclock.SameVersions(held.record, merged)
	}
	report.Context = core.AppendContext(nil, key, vclock.Context(merged))
	if ns.LastWriteWins() {
		merged = core.Latest(merged)
	}
	// A get hides expiry tombstones beside a live value, so they are not a conflict. The page
	// cannot use the record that AsOf returns, because AsOf turns expired values into tombstones.
	if _, live := core.AsOf(merged, f.now); live > 0 {
		merged = slices.DeleteFunc(slices.Clone(merged), func(s distrib.Sibling) bool { return core.IsExpiryTombstone(&s.Value) })
	}
	report.Versions = f.versions(merged)
	return report
}

func decodeCopy(a answer[storedCopy]) keyCopy {
	if a.Error != "" {
		return keyCopy{Node: a.Node, Error: a.Error}
	}
	record, err := core.DecodeRecord(a.Report.Record)
	if err != nil {
		return keyCopy{Node: a.Node, Error: err.Error()}
	}
	return keyCopy{Node: a.Node, record: record}
}
