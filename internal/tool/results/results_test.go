package results

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSectionsAreReplaced(t *testing.T) {
	text := "# Head\n"
	for _, title := range []string{"one", "two", "three"} {
		text = putSection(text, title, "## "+title+"\n\nold "+title+"\n")
	}
	require.Equal(t, "# Head\n\n## one\n\nold one\n\n## two\n\nold two\n\n## three\n\nold three\n", text)
	text = putSection(text, "two", "## two\n\nnew\n")
	require.Equal(t, "# Head\n\n## one\n\nold one\n\n## two\n\nnew\n\n## three\n\nold three\n", text)
	text = putSection(text, "three", "## three\n\nnew\n")
	require.Equal(t, "# Head\n\n## one\n\nold one\n\n## two\n\nnew\n\n## three\n\nnew\n", text)
}
