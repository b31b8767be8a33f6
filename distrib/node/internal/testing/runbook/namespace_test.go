package runbook

import (
	"flag"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// isolatedEnv is set in a test process that runs in its own namespaces.
const isolatedEnv = "CAMBIUM_TEST_ISOLATED"

// isolate runs a top-level test again in new user, mount and network namespaces. There the test may
// mount file systems and create networks without privileges. isolate returns true in that process,
// and false in the original one once the test has passed:
//
//	if !isolate(t) {
//		return
//	}
func isolate(t *testing.T) bool {
	t.Helper()
	testenv.Linux(t, "namespaces")
	testenv.Acceptance(t)
	if os.Getenv(isolatedEnv) != "" {
		succeed(t, "ip", "link", "set", "lo", "up")
		return true
	}
	testenv.Tool(t, "ip")
	unshare := []string{testenv.Tool(t, "unshare"), "--map-root-user", "--mount", "--net"}
	if r := execute(t, append(unshare, "true")...); r.code != 0 {
		testenv.Missing(t, "user namespaces: "+r.stderr)
	}
	args := append(unshare[1:], os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
	if flag.Lookup("test.artifacts").Value.String() == "true" {
		args = append(args, "-test.artifacts", "-test.outputdir="+t.ArtifactDir())
	}
	var output strings.Builder
	cmd := exec.Command(unshare[0], args...)
	cmd.Env = append(os.Environ(), isolatedEnv+"=1", binEnv+"="+binaries(t))
	cmd.Stdout = io.MultiWriter(t.Output(), &output)
	cmd.Stderr = cmd.Stdout
	supervisor := proc.NewSupervisor()
	defer supervisor.Close()
	require.NoError(t, supervisor.Spawn(cmd))
	require.NoError(t, cmd.Wait())
	if strings.Contains(output.String(), "--- SKIP: "+t.Name()+" ") {
		t.SkipNow()
	}
	return false
}
