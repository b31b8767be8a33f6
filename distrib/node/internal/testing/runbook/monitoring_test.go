package runbook

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/tool/freeport"
	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// alertQueries returns the expressions of the alert rules.
func alertQueries(t *testing.T) (queries []string) {
	var file struct {
		Groups []struct{ Rules []struct{ Expr string } }
	}
	require.NoError(t, yaml.Unmarshal([]byte(readFile(t, "deploy/prometheus/alerts.yaml")), &file))
	for _, group := range file.Groups {
		for _, rule := range group.Rules {
			queries = append(queries, rule.Expr)
		}
	}
	require.NotEmpty(t, queries)
	return queries
}

// dashboardQueries returns the expressions of the dashboard's panels, with its variables filled in.
func dashboardQueries(t *testing.T) (queries []string) {
	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	require.NoError(t, json.Unmarshal([]byte(readFile(t, "deploy/grafana/dashboard.json")), &dashboard))
	variables := strings.NewReplacer("$job", "cambium", "$instance", ".*", "$__rate_interval", "1m")
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			queries = append(queries, variables.Replace(target.Expr))
		}
	}
	require.NotEmpty(t, queries)
	return queries
}

// TestAlertRules checks the rules and runs their unit tests.
func TestAlertRules(t *testing.T) {
	promtool, dir := deployTool(t, "promtool"), filepath.Join(root, "deploy/prometheus")
	succeed(t, promtool, "check", "rules", filepath.Join(dir, "alerts.yaml"))
	succeed(t, promtool, "test", "rules", filepath.Join(dir, "alerts_test.yaml"))
}

// TestMonitoring checks the alerts and the dashboard against a cluster under load. One node is
// down, because some metrics exist only then.
func TestMonitoring(t *testing.T) {
	c := startCluster(t, options{tls: true, flags: []string{"--metrics", "127.0.0.1:0"}})
	load, n1 := c.startLoad(), c.node("n1")
	c.node("n3").kill()
	c.node("n3").waitState("down")
	load.waitProgress()

	_, exported := n1.get("/metrics")
	selector := regexp.MustCompile(`\b((?:cambium|process|go)_\w+)(\{[^}]*\})?`)
	for _, s := range selector.FindAllStringSubmatch(strings.Join(slices.Concat(alertQueries(t), dashboardQueries(t)), "\n"), -1) {
		series := "(?m)^" + s[1] + "[ {]"
		if label := regexp.MustCompile(`\b(kind|state)="\w+"`).FindString(s[2]); label != "" {
			series += ".*" + label
		}
		if !regexp.MustCompile(series).MatchString(exported) {
			t.Errorf("the node does not export %s", s[0])
		}
	}

	query := c.startPrometheus()
	for _, q := range append(dashboardQueries(t), `ALERTS{alertname="CambiumNodeDown"}`, `ALERTS{alertname="CambiumNodeUnreachable"}`) {
		c.eventually("Prometheus has data for "+q, func() error { return query(q) })
	}
}

// startPrometheus runs Prometheus with the files in deploy/prometheus. The function that it returns
// fails unless a query has a result.
func (c *cluster) startPrometheus() (query func(string) error) {
	prometheus := deployTool(c.t, "prometheus")
	config := strings.ReplaceAll(readFile(c.t, "deploy/prometheus/prometheus.yaml"), "15s", "1s")
	for i, n := range c.nodes {
		config = strings.Replace(config, fmt.Sprintf("10.0.0.%d:7805", i+1), proc.Field(n.server.ReadyLine(), "metrics"), 1)
	}
	c.writeFile("alerts.yaml", readFile(c.t, "deploy/prometheus/alerts.yaml"))
	addrs, err := freeport.Find("127.0.0.1", 1)
	require.NoError(c.t, err)
	c.spawn(prometheus, "--config.file", c.writeFile("prometheus.yaml", config),
		"--storage.tsdb.path", filepath.Join(c.dir, "tsdb"), "--web.listen-address", addrs[0])
	return func(q string) error {
		r, err := http.Get("http://" + addrs[0] + "/api/v1/query?query=" + url.QueryEscape(q))
		if err != nil {
			return err
		}
		defer r.Body.Close()
		var response struct {
			Error string
			Data  struct{ Result []any }
		}
		if err := json.NewDecoder(r.Body).Decode(&response); err != nil || len(response.Data.Result) == 0 {
			return fmt.Errorf("no result: %s %v", response.Error, err)
		}
		return nil
	}
}
