package ctl

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// member describes a node in the ring.
type member struct {
	ID          uint64  `json:"id"`
	Name        string  `json:"name"`
	Addr        string  `json:"addr"`
	HTTP        string  `json:"http,omitempty"`
	Zone        string  `json:"zone,omitempty"`
	Weight      float64 `json:"weight"`
	Incarnation uint64  `json:"incarnation"` // increases with every start of the node
}

func memberOf(m *api.Member) member {
	w := m.GetWeight()
	if w == 0 {
		w = 1
	}
	return member{m.GetId(), m.GetName(), m.GetAddr(), m.GetHttp(), m.GetZone(), w, m.GetIncarnation()}
}

func membersOf(of []*api.Member) []member {
	all := []member{}
	for _, m := range of {
		all = append(all, memberOf(m))
	}
	return all
}

// ringReport is the result of kvctl cluster ring.
type ringReport struct {
	ClusterID string   `json:"cluster_id"`
	Epoch     uint64   `json:"epoch"`
	Replicas  uint32   `json:"replicas"`
	VNodes    uint32   `json:"vnodes"`
	Members   []member `json:"members"`
	Next      []member `json:"next,omitempty"` // members after the change in progress
	Stage     string   `json:"stage,omitempty"`
}

func ringOf(m *api.RingResponse) *ringReport {
	r := &ringReport{m.GetClusterId(), m.GetEpoch(), m.GetReplicas(), m.GetVnodes(), membersOf(m.GetMembers()), nil, m.GetStage()}
	if len(m.GetNext()) > 0 {
		r.Next = membersOf(m.GetNext())
	}
	return r
}

// WriteText implements inspect.Report.
func (r *ringReport) WriteText(w io.Writer, _ inspect.Style) {
	fmt.Fprintf(w, "cluster %s, epoch %d: %d replicas per key, %d virtual nodes per unit of weight\n", r.ClusterID, r.Epoch, r.Replicas, r.VNodes)
	writeMembers(w, r.Members)
	if len(r.Next) > 0 {
		fmt.Fprintf(w, "\nmembers after the change in progress (stage %s):\n", r.Stage)
		writeMembers(w, r.Next)
	}
}

func writeMembers(w io.Writer, members []member) {
	rows := [][]string{{"name", "id", "grpc", "http", "zone", "weight", "incarnation"}}
	for _, m := range members {
		rows = append(rows, []string{m.Name, fmt.Sprint(m.ID), m.Addr, orDash(m.HTTP), orDash(m.Zone), fmt.Sprint(m.Weight), fmt.Sprint(m.Incarnation)})
	}
	cli.PrintRows(w, rows)
}

// clusterStatus is one node's view of the cluster.
type clusterStatus struct {
	Ring       *ringReport     `json:"ring"`
	ReportedBy string          `json:"reported_by"` // name of that node
	Members    []memberState   `json:"members"`
	Metadata   string          `json:"metadata"` // "reachable", or the error from the metadata store
	Dirty      uint64          `json:"dirty_slots"`
	Hints      []hintStats     `json:"hints"`
	Change     *topologyChange `json:"change,omitempty"`
	Copies     []copyProgress  `json:"copies"`
	Version    uint32          `json:"cluster_version"`
	Problems   []problem       `json:"problems"`
}

// memberState is the state of a member, as seen by the reporting node.
type memberState struct {
	Name   string      `json:"name"`
	State  string      `json:"state"`           // "up", "suspect" or "down"
	Since  *time.Time  `json:"since,omitempty"` // nil if the member has never been seen
	Reason string      `json:"reason,omitempty"`
	Epoch  uint64      `json:"epoch"`
	Data   uint64      `json:"data_bytes"`
	Hints  uint64      `json:"hint_bytes"`
	Share  float64     `json:"share"`           // see ring.Ring.Load; the shares sum to 1
	Clock  *clockState `json:"clock,omitempty"` // nil if it has not been measured
	// Health is "ok", or the highest severity among the member's warnings and critical problems.
	Health   string `json:"health"`
	Release  string `json:"release,omitempty"`
	Versions string `json:"versions,omitempty"` // the compatibility window
}

// clockState compares a member's clock with that of the reporting node.
type clockState struct {
	Offset      float64 `json:"offset_ms"`
	Uncertainty float64 `json:"uncertainty_ms"`
	Skewed      bool    `json:"skewed,omitempty"`
}

func clockStateOf(c *api.ClockState) *clockState {
	if c == nil {
		return nil
	}
	return &clockState{float64(c.GetOffsetUs()) / 1000, float64(c.GetUncertaintyUs()) / 1000, c.GetSkewed()}
}

// text returns the offset with its sign, to the millisecond.
func (c *clockState) text() string {
	if c == nil {
		return "-"
	}
	d := time.Duration(c.Offset * float64(time.Millisecond)).Round(time.Millisecond)
	if d > 0 {
		return "+" + d.String()
	}
	return d.String()
}

// topologyChange describes a membership change in progress.
type topologyChange struct {
	ID      string   `json:"id"`
	Stage   string   `json:"stage"`
	Driver  string   `json:"driver"`
	Changes []string `json:"changes"`
	Planned uint64   `json:"bytes_planned"`
	Moved   uint64   `json:"bytes_moved"`
	Keys    uint64   `json:"keys_moved"`
	Waiting []string `json:"waiting,omitempty"`
}

func statusOf(m *api.StatusResponse) *clusterStatus {
	s := &clusterStatus{
		Ring:       ringOf(m.GetRing()),
		ReportedBy: m.GetSelf().GetName(),
		Members:    []memberState{},
		Metadata:   m.GetMetadata(),
		Dirty:      m.GetDirtySlots(),
		Hints:      []hintStats{},
		Copies:     []copyProgress{},
	}
	s.Version, s.Problems = m.GetClusterVersion(), problemsOf(m)
	for _, x := range m.GetMembers() {
		s.Members = append(s.Members, memberState{x.GetMember().GetName(), x.GetState(), timeOf(x.GetSinceMs()), x.GetReason(), x.GetEpoch(),
			x.GetDataBytes(), x.GetHintBytes(), x.GetShare(), clockStateOf(x.GetClock()),
			healthOf(s.Problems, x.GetMember().GetName()), x.GetRelease(), x.GetVersions()})
	}
	for _, h := range m.GetHints() {
		s.Hints = append(s.Hints, hintStatsOf(h))
	}
	for _, c := range m.GetCopies() {
		s.Copies = append(s.Copies, copyProgressOf(c))
	}
	if t := m.GetTransition(); t.GetId() != "" {
		s.Change = &topologyChange{
			t.GetId(), t.GetStage(), t.GetOwner(), slices.Concat([]string{}, t.GetChanges()),
			t.GetBytesPlanned(), t.GetBytesMoved(), t.GetKeysMoved(), t.GetWaiting(),
		}
	}
	return s
}

// WriteText implements inspect.Report.
func (s *clusterStatus) WriteText(w io.Writer, _ inspect.Style) {
	metadata := s.Metadata
	if metadata != "reachable" {
		metadata = "unavailable" // the list of problems has the error
	}
	fmt.Fprintf(w, "cluster %s, epoch %d, as seen by %s; metadata %s; %d of 65536 slots need repair\n",
		s.Ring.ClusterID, s.Ring.Epoch, s.ReportedBy, metadata, s.Dirty)
	rows := [][]string{{"name", "state", "since", "share", "data", "hints", "epoch", "clock offset", "release", "versions", "health", "reason"}}
	replicas := min(int(s.Ring.Replicas), len(s.Ring.Members))
	for _, m := range s.Members {
		share := fmt.Sprintf("%.1f %%", 100*min(1, m.Share*float64(replicas)))
		rows = append(rows,
			[]string{m.Name, m.State, timeText(m.Since), share, cli.Bytes(int64(m.Data)), cli.Bytes(int64(m.Hints)),
				fmt.Sprint(m.Epoch), m.Clock.text(), orDash(m.Release), orDash(m.Versions), m.Health, orDash(m.Reason)})
	}
	cli.PrintRows(w, rows)
	fmt.Fprintf(w, "cluster version %d\n", s.Version)
	if len(s.Hints) > 0 {
		fmt.Fprintln(w)
		(&hintsReport{Hints: s.Hints}).WriteText(w, inspect.Style{})
	}
	if c := s.Change; c != nil {
		fmt.Fprintf(w, "\nchange %s: %s; stage %s, driven by %s; %s of %s moved, %d keys\n", c.ID, strings.Join(c.Changes, ", "), c.Stage, c.Driver,
			cli.Bytes(int64(c.Moved)), cli.Bytes(int64(c.Planned)), c.Keys)
		if len(c.Waiting) > 0 {
			fmt.Fprintf(w, "waiting for %s\n", strings.Join(c.Waiting, ", "))
		}
	}
	if len(s.Copies) > 0 {
		fmt.Fprintln(w)
		writeCopies(w, s.Copies)
	}
	if urgent := slices.DeleteFunc(slices.Clone(s.Problems), problem.isNotice); len(urgent) > 0 {
		fmt.Fprintln(w, "\nproblems (kvctl doctor shows the remedies):")
		for _, p := range urgent {
			fmt.Fprintln(w, p.summary())
		}
	}
}

// hintsReport is the result of kvctl hints.
type hintsReport struct {
	Hints []hintStats `json:"hints"`

	incomplete bool // a node has not answered
}

// hintStats describes the hints that one node holds for one target node.
type hintStats struct {
	Node   string     `json:"node"` // node that holds the hints
	Target string     `json:"target"`
	Bytes  uint64     `json:"bytes"`
	Oldest *time.Time `json:"oldest,omitempty"`
	State  string     `json:"state"` // "waiting", "draining" or "drained"
	// These count records since the node started.
	Stored    uint64 `json:"stored"`
	Delivered uint64 `json:"delivered"`
	Rejected  uint64 `json:"rejected"`
}

func hintStatsOf(h *api.HintStats) hintStats {
	return hintStats{h.GetNode(), h.GetTarget(), h.GetBytes(), timeOf(h.GetOldestMs()), h.GetState(), h.GetStored(), h.GetDelivered(), h.GetRejected()}
}

// timeOf converts Unix milliseconds to a UTC time. It returns nil if ms is not positive.
func timeOf(ms int64) *time.Time {
	if ms <= 0 {
		return nil
	}
	at := time.UnixMilli(ms).UTC()
	return &at
}

func timeText(at *time.Time) string {
	if at == nil {
		return "-"
	}
	return at.Format(time.DateTime)
}

// add appends h, unless the report already has an entry for the same node and target.
func (r *hintsReport) add(h hintStats) {
	if !slices.ContainsFunc(r.Hints, func(o hintStats) bool { return o.Node == h.Node && o.Target == h.Target }) {
		r.Hints = append(r.Hints, h)
	}
}

// WriteText implements inspect.Report.
func (r *hintsReport) WriteText(w io.Writer, _ inspect.Style) {
	if len(r.Hints) == 0 {
		text := "no node holds any hints"
		if r.incomplete {
			text = "the nodes that answered hold no hints"
		}
		fmt.Fprintln(w, text)
		return
	}
	rows := [][]string{{"node", "target", "bytes", "oldest", "state", "stored", "delivered", "rejected"}}
	for _, h := range r.Hints {
		rows = append(rows, []string{
			h.Node, h.Target, cli.Bytes(int64(h.Bytes)), timeText(h.Oldest), h.State, fmt.Sprint(h.Stored), fmt.Sprint(h.Delivered), fmt.Sprint(h.Rejected),
		})
	}
	cli.PrintRows(w, rows)
}

// plan is a topology change that has not been committed yet.
type plan struct {
	ID      string   `json:"id"`
	Epoch   uint64   `json:"epoch"` // topology epoch that the plan is based on
	Moves   []move   `json:"moves"`
	Bytes   uint64   `json:"bytes"`
	Ranges  uint64   `json:"ranges"`
	Seconds float64  `json:"seconds"` // estimated duration
	Notes   []string `json:"notes,omitempty"`
}

type move struct {
	From   string `json:"from"`
	To     string `json:"to"`
	Ranges uint64 `json:"ranges"`
	Bytes  uint64 `json:"bytes"`
}

func planOf(m *api.PlanResponse) *plan {
	p := &plan{ID: m.GetId(), Epoch: m.GetEpoch(), Moves: []move{}, Bytes: m.GetBytes(), Ranges: m.GetRanges(), Seconds: m.GetSeconds(), Notes: m.GetNotes()}
	for _, x := range m.GetMoves() {
		p.Moves = append(p.Moves, move{x.GetFrom(), x.GetTo(), x.GetRanges(), x.GetBytes()})
	}
	return p
}

// WriteText implements inspect.Report.
func (p *plan) WriteText(w io.Writer, _ inspect.Style) {
	if len(p.Moves) == 0 {
		fmt.Fprintf(w, "plan %s, for epoch %d: moves no data\n", p.ID, p.Epoch)
		p.writeNotes(w)
		return
	}
	fmt.Fprintf(w, "plan %s, for epoch %d: moves %s in %d ranges, in about %s\n",
		p.ID, p.Epoch, cli.Bytes(int64(p.Bytes)), p.Ranges, cli.Seconds(time.Duration(p.Seconds*float64(time.Second))))
	rows := [][]string{{"from", "to", "ranges", "bytes"}}
	for _, m := range p.Moves {
		rows = append(rows, []string{m.From, m.To, fmt.Sprint(m.Ranges), cli.Bytes(int64(m.Bytes))})
	}
	cli.PrintRows(w, rows)
	p.writeNotes(w)
}

func (p *plan) writeNotes(w io.Writer) {
	for _, n := range p.Notes {
		fmt.Fprintln(w, n)
	}
}

// WriteText implements inspect.Report.
func (c *changeResult) WriteText(w io.Writer, _ inspect.Style) {
	if c.Completed {
		fmt.Fprintf(w, "change %s is complete: the ring is at epoch %d\n", c.ID, c.Epoch)
		return
	}
	fmt.Fprintf(w, "%s of plan %s: the ring is at epoch %d\n", c.Op, c.ID, c.Epoch)
}

// repairReport is the result of kvctl repair.
type repairReport struct {
	Nodes []*nodeRepair `json:"nodes"`
}

// entryFor returns the entry of a node, which it adds if necessary.
func (r *repairReport) entryFor(node string) *nodeRepair {
	for _, n := range r.Nodes {
		if n.Node == node {
			return n
		}
	}
	n := &nodeRepair{Node: node}
	r.Nodes = append(r.Nodes, n)
	return n
}

// nodeRepair describes the repair that one node ran.
type nodeRepair struct {
	Node        string `json:"node"`
	Ranges      uint64 `json:"ranges"`
	TotalRanges uint64 `json:"total_ranges"`
	Compared    uint64 `json:"compared"` // subranges whose hashes were compared
	Listed      uint64 `json:"listed"`   // keys listed from subranges that differed
	Sent        uint64 `json:"sent"`     // records copied to replicas that lacked them
	Error       string `json:"error,omitempty"`
}

// WriteText implements inspect.Report.
func (r *repairReport) WriteText(w io.Writer, _ inspect.Style) {
	rows := [][]string{{"node", "ranges", "compared", "listed", "sent", "error"}}
	for _, n := range r.Nodes {
		rows = append(rows, []string{
			n.Node, fmt.Sprintf("%d of %d", n.Ranges, n.TotalRanges), fmt.Sprint(n.Compared), fmt.Sprint(n.Listed), fmt.Sprint(n.Sent), orDash(n.Error),
		})
	}
	cli.PrintRows(w, rows)
}

// err returns an error if any node failed to repair all of its ranges.
func (r *repairReport) err() error {
	for _, n := range r.Nodes {
		if n.Error != "" || n.Ranges < n.TotalRanges {
			return &statusError{
				code:       exitUnavailable,
				err:        errors.New("repair: some ranges were not repaired"),
				suggestion: "fix the causes in the error column (kvctl doctor lists unhealthy nodes), then run the repair again",
			}
		}
	}
	return nil
}

func orDash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

func joinNames(names []string) string { return orDash(strings.Join(names, " ")) }
