package ctl

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// TestRecoveryReportCountsFallbacks checks the promise about QUORUM writes. Two nodes can hold the
// only copies of such a write although at most one of them is a replica of its key.
func TestRecoveryReportCountsFallbacks(t *testing.T) {
	text := func(emptied ...string) string {
		var b strings.Builder
		recoveryOf(&api.RecoverResponse{Needed: true, Removed: []string{"n1"}, Emptied: emptied}, true).WriteText(&b, inspect.Style{})
		return b.String()
	}
	require.Contains(t, text(), "no QUORUM or linearizable write is lost")
	require.NotContains(t, text("n2"), "no QUORUM or linearizable write is lost")
	require.Contains(t, text("n2"), "fallback")
}

// A lost range may have held the commit record of a transaction on any keys.
func TestRecoveryReportWarnsOfTornTransactions(t *testing.T) {
	for _, ranges := range [][]*api.AffectedRange{nil, {{Last: 1, Owners: []string{"n1", "n2", "n3"}, Survivors: []string{"n3"}}}} {
		report := recoveryOf(&api.RecoverResponse{Needed: true, Removed: []string{"n1", "n2"}, Ranges: ranges}, true)
		var b strings.Builder
		report.WriteText(&b, inspect.Style{})
		const warning = "Transactions may be torn, with only some of their writes applied, even in intact ranges."
		require.Equal(t, ranges != nil, strings.Contains(b.String(), warning), b.String())
		require.Equal(t, ranges != nil, report.MayTearTransactions)
	}
}
