package cli

import (
	"runtime"
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVersion(t *testing.T) {
	for module, want := range map[string]string{
		"v0.2.1":                               "0.2.1 (go1.26.8)",
		"v1.0.0-rc.1":                          "1.0.0-rc.1 (go1.26.8)",
		"":                                     "0.4.0-dev (go1.26.8)",
		"(devel)":                              "0.4.0-dev (go1.26.8)",
		"v0.2.1+dirty":                         "0.4.0-dev (go1.26.8)",
		"v0.0.0-20260102030405-0123456789ab":   "0.4.0-dev (go1.26.8)",
		"v0.2.2-0.20260102030405-0123456789ab": "0.4.0-dev (go1.26.8)",
	} {
		info := &debug.BuildInfo{GoVersion: "go1.26.8", Main: debug.Module{Version: module}}
		require.Equal(t, want, formatVersion(info), module)
	}
	info := &debug.BuildInfo{GoVersion: "go1.26.8", Settings: []debug.BuildSetting{
		{Key: "vcs.revision", Value: "0123456789abcdef"}, {Key: "vcs.modified", Value: "true"},
	}}
	require.Equal(t, "0.4.0-dev (revision 0123456789ab, modified, go1.26.8)", formatVersion(info))
	require.Contains(t, Version(), runtime.Version())
}
