package ctl

import (
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

func TestNewlinesSeparateEndpoints(t *testing.T) {
	for _, list := range []string{
		"a:1\nb:2\nc:3",
		"a:1,b:2\r\nc:3\r\n",
		"\n  a:1,\n\n \n  b:2, c:3\n",
	} {
		t.Setenv("CAMBIUM_ENDPOINT", list)
		var c connection
		c.bind(pflag.NewFlagSet("kvctl", pflag.ContinueOnError))
		require.NoError(t, c.prepare(), "%q", list)
		require.Equal(t, []string{"a:1", "b:2", "c:3"}, c.endpoints, "%q", list)
	}
}
