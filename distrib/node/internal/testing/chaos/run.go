package chaos

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib/client"
)

// quietKind is the kind of a Window without a fault.
const quietKind = "no fault"

// Options configures a run. Executable, Dir and Nodes are required.
type Options struct {
	Executable  string // path of the kvnode binary
	Dir         string // empty directory for data and logs
	Nodes       int
	Etcd        []string      // endpoints of an external etcd; if empty, the nodes embed one
	Sync        string        // kvnode's --sync; if empty, kvnode's default applies
	Seed        uint64        // seeds the clients' operations and the clock offsets
	Clients     int           // number of eventual clients; the default is 6
	Linear      int           // number of linearizable clients
	Transfers   bool          // adds clients that run transactions whenever the cluster supports them
	Keys        int           // number of keys of the eventual clients; the default is 40
	KeyPrefix   string        // separates the keys of several loads on one cluster
	ValueBytes  int           // minimum value size, to which up to 255 is added; the default is 100
	ThinkTime   time.Duration // pause between a client's operations
	MaxDuration time.Duration // if positive, Run starts no new fault after this much load
	WaitTimeout time.Duration // limits each wait for recovery or convergence; the default is 2m
	Logf        func(format string, args ...any)

	tls   bool
	flags []string // further kvnode flags
}

// run holds the state of a cluster under load.
type run struct {
	Options
	cluster *cluster
	load    *load
	report  *Report
}

// Run starts a cluster, injects the faults of plan while clients use it, checks the results and
// kills the nodes. An error means that the run could not be completed. Consistency violations are
// returned in the report.
func Run(ctx context.Context, o Options, plan []Fault) (*Report, error) {
	return o.run(ctx, func(ctx context.Context, r *run) error {
		for _, f := range plan {
			if o.MaxDuration > 0 && time.Since(r.load.start) >= o.MaxDuration {
				break
			}
			if err := r.fault(ctx, f, f.String()); err != nil {
				return err
			}
			r.quietPeriod(ctx, f.Quiet)
		}
		return nil
	})
}

func (o *Options) setDefaults() {
	if o.Clients == 0 {
		o.Clients = 6
	}
	if o.Keys == 0 {
		o.Keys = 40
	}
	if o.ValueBytes == 0 {
		o.ValueBytes = 100
	}
	if o.WaitTimeout == 0 {
		o.WaitTimeout = 2 * time.Minute
	}
	if o.Logf == nil {
		o.Logf = func(string, ...any) {}
	}
}

// run starts the cluster and the load, calls scenario, and checks the results.
func (o Options) run(ctx context.Context, scenario func(context.Context, *run) error) (report *Report, err error) {
	o.setDefaults()
	c, err := startCluster(ctx, &o)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	r := &run{Options: o, cluster: c, report: &Report{Nodes: o.Nodes, Clients: o.Clients, Linear: o.Linear}}
	if err := r.waitFor(ctx, c.recovered); err != nil {
		return nil, fmt.Errorf("wait for the cluster to start: %w", err)
	}
	if r.load, err = startLoad(ctx, o, client.Options{Endpoints: c.addresses()}); err != nil {
		return nil, err
	}
	d, err := startDiskProbe(o.Dir, r.load.start)
	if err == nil {
		r.quietPeriod(ctx, 2*time.Second) // a fault-free baseline
		err = scenario(ctx, r)
		var probeErr error
		r.report.DiskStalls, probeErr = d.close()
		err = errors.Join(err, probeErr)
	}
	r.load.end()
	defer r.load.close()
	r.report.Duration = time.Since(r.load.start)
	if err = errors.Join(err, ctx.Err()); err != nil {
		return nil, err
	}
	if err := r.verify(ctx); err != nil {
		return nil, err
	}
	return r.report, nil
}

// verify waits for the nodes to converge and checks their data against the clients' histories.
func (r *run) verify(ctx context.Context) error {
	start := time.Now()
	if err := r.waitFor(ctx, r.cluster.converged); err != nil {
		return fmt.Errorf("wait for convergence after the load: %w", err)
	}
	r.report.Converged = time.Since(start)
	var err error
	if r.report.Divergent, err = r.cluster.findDivergent(ctx, r.load.keys); err != nil {
		return err
	}
	w := r.load.eventual[0]
	for _, key := range r.load.keys {
		w.finalRead(key, w.getEventual)
	}
	if err := errors.Join(r.verifyTransfers(), r.verifyLinear(ctx)); err != nil {
		return err
	}
	r.report.measure(r.load)
	start = time.Now()
	err = r.report.checkHistory(r.load, r.Dir)
	r.Logf("checked the history in %s", time.Since(start).Round(time.Millisecond))
	return err
}

// verifyLinear reads the keys of the linearizable clients, and compares their replicas.
func (r *run) verifyLinear(ctx context.Context) error {
	keys := r.load.finalLinearReads()
	r.report.Keys = len(keys)
	if len(keys) == 0 {
		return nil
	}
	// The records may lack a value whose proposer was killed. A quorum read supplies it to some
	// owners, and the repair to the others.
	for _, key := range keys {
		r.load.linear[0].finalRead(key, r.load.linear[0].getEventual)
	}
	if err := r.waitFor(ctx, r.cluster.converged); err != nil {
		return fmt.Errorf("wait for convergence after the final operations: %w", err)
	}
	if err := r.cluster.repair(ctx); err != nil {
		return err
	}
	divergent, err := r.cluster.findDivergent(ctx, keys)
	r.report.Divergent = append(r.report.Divergent, divergent...)
	return err
}

func (r *run) waitFor(ctx context.Context, missing func(context.Context) []string) error {
	ctx, cancel := context.WithTimeout(ctx, r.WaitTimeout)
	defer cancel()
	return poll(ctx, missing)
}

// quietPeriod lets the load run without faults for d and records the window.
func (r *run) quietPeriod(ctx context.Context, d time.Duration) {
	from := time.Since(r.load.start)
	sleep(ctx, d)
	r.report.Windows = append(r.report.Windows, Window{Kind: quietKind, From: from, To: time.Since(r.load.start)})
}

// fault injects a fault, heals it, and waits until the cluster can tolerate the next one. Before it
// wipes or restores a directory, it also waits until the cluster can tolerate that loss.
func (r *run) fault(ctx context.Context, f Fault, name string) error {
	if f.Kind == KillAll {
		return r.killAll(ctx, name)
	}
	if f.Kind == Wipe || f.Kind == Restore {
		if err := r.awaitRedundancy(ctx); err != nil {
			return fmt.Errorf("before %s: %w", name, err)
		}
	}
	before := r.cluster.peerStates(ctx, f.Node, -1)
	known := describeDown(before)
	undetected := !r.cluster.alreadyDown(f, before)
	if len(known) > 0 {
		name += ", after " + strings.Join(known, ", ")
	}
	start := time.Now()
	w := Window{Kind: f.Kind.String(), Name: name, From: time.Since(r.load.start)}
	if err := r.cluster.apply(ctx, f); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	watching, stop := context.WithTimeout(ctx, f.Duration)
	w.Suspect, w.Down = r.cluster.timeDetection(watching, f, start, before)
	<-watching.Done()
	stop()
	w.Detected = w.Down
	if w.Down == 0 && undetected {
		w.Detected = time.Since(start)
	}
	if err := r.cluster.heal(ctx, f); err != nil {
		return fmt.Errorf("heal %s: %w", name, err)
	}
	mended := time.Now()
	if err := r.waitFor(ctx, r.cluster.recovered); err != nil {
		return errors.Join(fmt.Errorf("recover from %s: %w", name, err), r.cluster.crashes())
	}
	w.Recovered, w.To = time.Since(mended), time.Since(r.load.start)
	r.report.Windows = append(r.report.Windows, w)
	r.Logf("%.1f s: %s: healed, recovered in %s", w.From.Seconds(), name, w.Recovered.Round(time.Millisecond))
	return nil
}

// killAll kills all nodes at once, restarts them and waits until the cluster and the clients have
// recovered. A client that has lost all its nodes fails at once until its reconnect backoff ends.
func (r *run) killAll(ctx context.Context, name string) error {
	w := Window{Kind: KillAll.String(), Name: name, From: time.Since(r.load.start)}
	if err := r.cluster.killAndRestartAll(ctx); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if err := r.waitFor(ctx, r.cluster.recovered); err != nil {
		return errors.Join(fmt.Errorf("recover from %s: %w", name, err), r.cluster.crashes())
	}
	up := time.Since(r.load.start)
	if err := r.waitFor(ctx, func(context.Context) []string { return failingSince(r.load.clients[:r.Clients], up) }); err != nil {
		return fmt.Errorf("recover from %s: %w", name, err)
	}
	w.To = time.Since(r.load.start)
	r.report.Windows = append(r.report.Windows, w)
	return nil
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
