package httpapi

import (
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/distrib/api"
)

const fallbacksHeader = "Cambium-Fallbacks"

// setFallbacksHeader names each fallback that counted towards a quorum and the replica that it
// replaced, as in "n4;for=n2, n5;for=n3". It sets no header if only replicas counted.
func (x *requestState) setFallbacksHeader(acks []*api.Ack) {
	var list []string
	for _, a := range acks {
		if a.FallbackFor != "" {
			list = append(list, a.Node+";for="+a.FallbackFor)
		}
	}
	if len(list) > 0 {
		slices.Sort(list)
		x.w.Header().Set(fallbacksHeader, strings.Join(slices.Compact(list), ", "))
	}
}
