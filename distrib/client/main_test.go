package client_test

import (
	"flag"
	"log"
	"testing"

	"go.uber.org/goleak"
)

// TestMain skips the examples if there is no cluster. This module must not depend on the server, so
// TestExamples in the node's module starts one and runs them.
func TestMain(m *testing.M) {
	flag.Parse()
	if len(endpoints()) == 0 {
		log.Print("skipping the examples, which need a new cluster in CAMBIUM_TEST_ENDPOINTS")
		skip := "^Example"
		if more := flag.Lookup("test.skip").Value.String(); more != "" {
			skip += "|" + more
		}
		check(flag.Set("test.skip", skip))
	}
	goleak.VerifyTestMain(m)
}
