package ctl

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// TestTopReport checks that the nodes' rates add up for the same key, but not for hidden keys or
// across namespaces.
func TestTopReport(t *testing.T) {
	traffic := func(namespace, key string, operations, bytes float64) *api.KeyTraffic {
		return &api.KeyTraffic{Namespace: namespace, Key: []byte(key), OperationsPerSecond: operations, BytesPerSecond: bytes}
	}
	reads := hotKeys{}
	reads.add("n1", []*api.KeyTraffic{traffic("", "a\n", 900, 10), traffic("orders", "", 50, 1), traffic("orders", "a\n", 0.5, 2048)})
	reads.add("n2", []*api.KeyTraffic{traffic("", "a\n", 600, 20), traffic("orders", "", 40, 1)})
	r := &topReport{
		Time: time.Unix(0, 0).UTC(), Nodes: 3, Missing: []missingNode{{"n3", "connection refused"}},
		Reads: reads.ranked(topOptions{limit: 10}),
	}
	var text strings.Builder
	r.WriteText(&text, inspect.Style{})
	require.Equal(t, `hottest keys at 1970-01-01T00:00:00Z, from 2 of 3 nodes
warning: the requests of n3 are missing: connection refused

reads/s   bytes/s  nodes  namespace  key
  1,500      30 B  n1,n2  -          a\n
     50       1 B  n1     orders     (hidden)
     40       1 B  n2     orders     (hidden)
    0.5  2.00 KiB  n1     orders     a\n

no key stands out for writes
`, text.String())
	require.Equal(t, r.Reads[3:], reads.ranked(topOptions{limit: 1, sort: "bytes"}))
}
