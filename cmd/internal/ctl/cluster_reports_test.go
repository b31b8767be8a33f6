package ctl

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

func TestStatusWithoutMetadata(t *testing.T) {
	const cause = "load the topology: no leader"
	var text strings.Builder
	statusOf(&api.StatusResponse{
		Metadata: cause, Problems: []*api.Problem{{Kind: "metadata_unavailable", Severity: "warning", Detail: cause}},
	}).WriteText(&text, inspect.Style{})
	header, rest, _ := strings.Cut(text.String(), "\n")
	require.Contains(t, header, "; metadata unavailable; ")
	require.Contains(t, rest, cause)
}
