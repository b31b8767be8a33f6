package runbook

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
)

// TestEveryProcedureHasATest checks that some test of this package follows each section of the
// runbook.
func TestEveryProcedureHasATest(t *testing.T) {
	files, err := filepath.Glob("*_test.go")
	require.NoError(t, err)
	var sources strings.Builder
	for _, name := range files {
		b, err := os.ReadFile(name)
		require.NoError(t, err)
		sources.Write(b)
	}
	require.NotEmpty(t, procedures(t))
	for heading := range procedures(t) {
		if !regexp.MustCompile(`(procedure:|const \w+ =) +` + regexp.QuoteMeta(strconv.Quote(heading))).MatchString(sources.String()) {
			t.Errorf("no test follows the runbook's section %q", heading)
		}
	}
}

// TestReferencedSectionsExist checks the references to documents in the alerts, in the remedies of
// kvctl doctor and in the runbook itself.
func TestReferencedSectionsExist(t *testing.T) {
	text := readFile(t, "deploy/prometheus/alerts.yaml") + readFile(t, "deploy/README.md") +
		strings.ReplaceAll(readFile(t, "docs/operating/runbook.md"), "](#", "](runbook.md#")
	for _, kind := range health.Kinds() {
		text += kind.Remedy() + "\n"
	}
	references := regexp.MustCompile(`\b((?:runbook|deploy|monitoring|security|backup)\.md)#([\w-]+)`).FindAllStringSubmatch(text, -1)
	require.NotEmpty(t, references)
	anchors := strings.NewReplacer("# ", "#", " ", "-", "'", "")
	for _, r := range references {
		if !strings.Contains(anchors.Replace(strings.ToLower(readFile(t, "docs/operating/"+r[1]))), "#"+r[2]+"\n") {
			t.Errorf("%s does not exist", r[0])
		}
	}
}
