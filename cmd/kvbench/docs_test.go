package main

import (
	"flag"
	"testing"

	"github.com/cambiumdb/cambium/cmd/internal/helpdoc"
)

var update = flag.Bool("update", false, "rewrite docs/reference/kvbench.md")

func TestReference(t *testing.T) {
	helpdoc.Check(t, rootCommand(new(bool)), "../../docs/reference/kvbench.md", "./cmd/kvbench", *update)
}
