package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// problem is one thing that is wrong with a node or with the cluster.
type problem struct {
	Kind     string `json:"kind"`
	Severity string `json:"severity"`       // "notice", "warning" or "critical"
	Node     string `json:"node,omitempty"` // empty if the problem concerns the whole cluster
	Detail   string `json:"detail"`
	Remedy   string `json:"remedy"`
}

// problemsOf returns the problems in m. Causes come before their symptoms, and notices last.
func problemsOf(m *api.StatusResponse) []problem {
	list := []problem{}
	for _, p := range m.GetProblems() {
		list = append(list, problem{p.GetKind(), p.GetSeverity(), p.GetNode(), p.GetDetail(), p.GetRemedy()})
	}
	return list
}

func (p problem) isNotice() bool { return p.Severity == "notice" }

func (p problem) isCritical() bool { return p.Severity == "critical" }

func (p problem) summary() string {
	if p.Node == "" {
		return fmt.Sprintf("%s %s: %s", p.Severity, p.Kind, p.Detail)
	}
	return fmt.Sprintf("%s %s on %s: %s", p.Severity, p.Kind, p.Node, p.Detail)
}

// healthOf returns the severity of the named node's worst problem, or "ok" if it has only notices.
func healthOf(problems []problem, node string) string {
	worst := "ok"
	for _, p := range problems {
		if p.Node == node && !p.isNotice() && worst != "critical" {
			worst = p.Severity
		}
	}
	return worst
}

// diagnosis is the result of kvctl doctor.
type diagnosis struct {
	Healthy    bool      `json:"healthy"` // there are no problems other than notices
	ReportedBy string    `json:"reported_by"`
	Nodes      int       `json:"nodes"`
	Problems   []problem `json:"problems"`
}

// WriteText implements inspect.Report.
func (d *diagnosis) WriteText(w io.Writer, _ inspect.Style) {
	if d.Healthy {
		fmt.Fprintf(w, "the cluster is healthy (nodes: %d, as seen by %s)\n", d.Nodes, d.ReportedBy)
	}
	for _, p := range d.Problems {
		fmt.Fprintf(w, "%s\n  remedy: %s\n", p.summary(), p.Remedy)
	}
}

// err returns an error with the exit code for d, or nil if the cluster is healthy.
func (d *diagnosis) err() error {
	switch {
	case d.Healthy:
		return nil
	case !slices.ContainsFunc(d.Problems, problem.isCritical):
		return &statusError{code: exitWarning, err: errors.New("doctor: the cluster serves requests, but needs attention")}
	}
	return &statusError{code: exitCritical, err: errors.New("doctor: the cluster has critical problems")}
}

// doctorPollInterval is the pause between two checks of kvctl doctor --wait.
const doctorPollInterval = 500 * time.Millisecond

func (a *app) doctorCommand() *cobra.Command {
	var wait time.Duration
	cmd := a.command("doctor", "name each problem of a cluster, and its remedy",
		"Makes all nodes check themselves and their links. The exit code is 0 if there are only\n"+
			"notices, 7 for warnings, 8 for a critical problem, and 3 if no node responds. After exit\n"+
			"code 0, one node can be stopped if keys have at least three replicas.", 0,
		func(ctx context.Context, _ []string) error {
			if wait < 0 {
				return usagef("--wait %s: want a positive duration", wait)
			}
			deadline := time.Now().Add(wait)
			for {
				d, err := a.diagnose(ctx)
				final := (err == nil && d.Healthy) || !time.Now().Before(deadline)
				if err != nil {
					if code, _ := a.classify(err); final || code != exitUnavailable {
						return err
					}
				} else if final {
					return errors.Join(a.printer(false).Report(d), d.err())
				}
				select {
				case <-ctx.Done():
					return ctx.Err()
				case <-time.After(doctorPollInterval):
				}
			}
		})
	cmd.Flags().DurationVar(&wait, "wait", 0, "keep checking for up to this long, until the cluster is healthy")
	return cmd
}

// doctorCheckTime is added to --timeout. A node needs that long to give up on silent peers.
const doctorCheckTime = 8 * time.Second

// checkCluster returns the status after all nodes have checked themselves. It is the only source of
// both doctor and cluster status, so that they cannot contradict each other.
func (a *app) checkCluster(ctx context.Context, op string) (m *api.StatusResponse, err error) {
	check := func(ctx context.Context, c api.ClusterClient, node string) (err error) {
		m, err = c.Status(ctx, &api.StatusRequest{Fresh: true})
		return wrapCallError(op, node, err)
	}
	err = a.withClient(ctx, func(c *client.Client) error { return a.callCluster(ctx, c, a.conn.timeout+doctorCheckTime, check) })
	return m, err
}

func (a *app) diagnose(ctx context.Context) (*diagnosis, error) {
	m, err := a.checkCluster(ctx, "doctor")
	if err != nil {
		return nil, err
	}
	d := &diagnosis{ReportedBy: m.GetSelf().GetName(), Nodes: len(m.GetMembers()), Problems: problemsOf(m)}
	d.Healthy = len(d.Problems) == 0 || d.Problems[0].isNotice()
	return d, nil
}
