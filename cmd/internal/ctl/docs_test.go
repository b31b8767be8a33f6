package ctl

import (
	"flag"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/cmd/internal/helpdoc"
)

var update = flag.Bool("update", false, "rewrite docs/reference/kvctl.md")

func TestReference(t *testing.T) {
	helpdoc.Check(t, (&app{}).rootCommand(), "../../../docs/reference/kvctl.md", "./cmd/internal/ctl", *update)
}

func TestHelpListsExitCodes(t *testing.T) {
	for _, code := range []int{
		exitOK, exitNotFound, exitUsage, exitUnavailable, exitUnknown, exitCorruption, exitLocked, exitWarning, exitCritical, exitInterrupted,
	} {
		require.Regexp(t, `(?m)^  `+strconv.Itoa(code)+` +\w`, longHelp)
	}
}
