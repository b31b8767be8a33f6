package chaos

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib/client"
)

// External describes a cluster whose processes the caller manages.
type External struct {
	Nodes       []ExternalNode                   // the running members
	Credentials credentials.TransportCredentials // of an administrator; nil without TLS
}

// ExternalNode is a running member of an External cluster.
type ExternalNode struct{ Name, Addr, Dir string }

// ClientOptions returns the options with which a client connects to the cluster.
func (e External) ClientOptions() client.Options {
	o := client.Options{Credentials: e.Credentials}
	for _, n := range e.Nodes {
		o.Endpoints = append(o.Endpoints, n.Addr)
	}
	return o
}

// WaitHealthy waits until the cluster can tolerate the loss of a disk. All nodes must see each
// other as up, no rebuild, hint or repair may be pending, and etcd must have all its members.
func (e External) WaitHealthy(ctx context.Context) error {
	return e.connect(func(c *cluster) error { return poll(ctx, c.canLoseDisk) })
}

// connect calls f with connections to the nodes.
func (e External) connect(f func(*cluster) error) (err error) {
	creds := e.Credentials
	if creds == nil {
		creds = insecure.NewCredentials()
	}
	c := &cluster{}
	defer func() { err = errors.Join(err, c.disconnect()) }()
	for _, member := range e.Nodes {
		n := &node{name: member.Name, addr: member.Addr, dir: member.Dir}
		if err := n.dial(creds); err != nil {
			return err
		}
		c.nodes = append(c.nodes, n)
	}
	return f(c)
}

// Workload is the load of Run on an External cluster. It is not safe for concurrent use.
type Workload struct{ run run }

// StartWorkload writes every key once and starts the clients. It ignores the options that describe
// nodes. The caller must call Close.
func StartWorkload(ctx context.Context, o Options, e External) (*Workload, error) {
	o.setDefaults()
	l, err := startLoad(ctx, o, e.ClientOptions())
	if err != nil {
		return nil, err
	}
	report := &Report{Nodes: len(e.Nodes), Clients: o.Clients, Linear: o.Linear}
	return &Workload{run{Options: o, load: l, report: report}}, nil
}

// WaitForProgress waits until the cluster has acknowledged that many more eventual writes and has
// granted that many more locks. With Options.Transfers it also waits for a transfer, if the cluster
// supports transactions.
func (w *Workload) WaitForProgress(ctx context.Context, writes, locks int64) error {
	l := w.run.load
	writes, locks = writes+l.writes.Load(), locks+l.locks.Load()
	var transfers func(context.Context) []string
	if l.bank != nil {
		transfers = l.bank.progress(1)
	}
	return w.run.waitFor(ctx, func(ctx context.Context) (missing []string) {
		if transfers != nil && !l.txnStore.unsupported.Load() {
			missing = transfers(ctx)
		}
		if n := writes - l.writes.Load(); n > 0 {
			missing = append(missing, fmt.Sprintf("waiting for %d more acknowledged writes", n))
		}
		if n := locks - l.locks.Load(); n > 0 {
			missing = append(missing, fmt.Sprintf("waiting for %d more granted locks", n))
		}
		return missing
	})
}

// Window calls f, and adds its effect on the clients to the report under the given name.
func (w *Workload) Window(name string, f func()) {
	r := &w.run
	from := time.Since(r.load.start)
	f()
	r.report.Windows = append(r.report.Windows, Window{Kind: name, Name: name, From: from, To: time.Since(r.load.start)})
}

// Verify stops the clients and checks the results as Run does. e describes the cluster as it is
// now, and all its members must be running.
func (w *Workload) Verify(ctx context.Context, e External) (*Report, error) {
	r := &w.run
	r.load.end()
	r.report.Duration = time.Since(r.load.start)
	return r.report, e.connect(func(c *cluster) error {
		r.cluster = c
		return r.verify(ctx)
	})
}

// Close stops and closes the clients.
func (w *Workload) Close() {
	w.run.load.end()
	w.run.load.close()
}
