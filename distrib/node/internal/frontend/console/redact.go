package console

import (
	"strings"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
)

// Redact replaces all texts in s that may quote a key.
func Redact(s *api.StatusResponse) {
	kindOf := map[string]string{} // by the removed detail
	for _, p := range s.Problems {
		if health.Kind(p.Kind).MayQuoteKeys() && p.Detail != "" {
			kindOf[p.Detail] = p.Kind
			p.Detail = health.Redacted
		}
	}
	for _, m := range s.Members {
		if kind, ok := kindOf[m.Reason]; ok {
			m.Reason = kind
		}
	}
	for i, reason := range s.Transition.GetWaiting() { // these include the details of health.ChangeBlocked
		node, _, _ := strings.Cut(reason, ": ")
		s.Transition.Waiting[i] = node + ": " + health.Redacted
	}
}
