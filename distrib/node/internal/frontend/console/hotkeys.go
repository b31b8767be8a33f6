package console

import (
	"bytes"
	"cmp"
	"context"
	"net/http"
	"slices"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
)

const (
	shownHotKeys = 15
	// hotKeysPerNode is higher, because a key that several nodes coordinate ranks lower on each.
	hotKeysPerNode = 3 * shownHotKeys
)

// hotKeysReport lists the busiest keys that the caller may see.
type hotKeysReport struct {
	Reads     []*hotKey         `json:"reads"`
	Writes    []*hotKey         `json:"writes"`
	Missing   map[string]string `json:"missing"`   // the reason, by the name of the node
	Unqueried int               `json:"unqueried"` // the number of nodes beyond maxSurveyed
}

// hotKey is the traffic of one key, per second and over all nodes.
type hotKey struct {
	Namespace  string  `json:"namespace"`
	Key        []byte  `json:"key"` // nil if the caller may not read it
	Operations float64 `json:"operations"`
	Bytes      float64 `json:"bytes"`
}

func (c *Console) getHotKeys(r *http.Request) (any, error) {
	s, err := c.hotKeys.get(func(ctx context.Context) (survey[*api.TopResponse], error) {
		return surveyOf[*api.TopResponse](ctx, c, topicHotKeys), nil
	})
	report := hotKeysReport{Missing: map[string]string{}, Unqueried: s.Nodes - len(s.Answers)}
	var reads, writes []*api.KeyTraffic
	for _, a := range s.Answers {
		if a.Error != "" {
			report.Missing[a.Node] = a.Error
		}
		reads, writes = append(reads, a.Report.GetReads()...), append(writes, a.Report.GetWrites()...)
	}
	report.Reads, report.Writes = hottest(reads, callerOf(r)), hottest(writes, callerOf(r))
	return report, err
}

// hottest adds up the entries of each key, and returns those with the most operations. As in
// HotKeys.Top, a caller sees the keys that it may read, and a monitor sees the traffic of the rest.
func hottest(entries []*api.KeyTraffic, caller *certs.Identity) []*hotKey {
	list, byKey := []*hotKey{}, map[[2]string]*hotKey{}
	for _, e := range entries {
		readable := caller.CanRead(e.GetNamespace())
		if !readable && !caller.CanMonitor() {
			continue
		}
		id := [2]string{e.GetNamespace(), string(e.GetKey())}
		k := byKey[id]
		if k == nil {
			k = &hotKey{Namespace: e.GetNamespace()}
			if readable {
				k.Key = e.GetKey()
			}
			list, byKey[id] = append(list, k), k
		}
		k.Operations += e.GetOperationsPerSecond()
		k.Bytes += e.GetBytesPerSecond()
	}
	slices.SortFunc(list, func(a, b *hotKey) int {
		return cmp.Or(cmp.Compare(b.Operations, a.Operations), cmp.Compare(a.Namespace, b.Namespace), bytes.Compare(a.Key, b.Key))
	})
	return list[:min(len(list), shownHotKeys)]
}
