package testenv

import (
	"flag"
	"fmt"
	"os"
	"testing"

	"go.uber.org/goleak"
)

// ClusterMain is the TestMain of a package whose tests run etcd or memberlist. It runs four
// parallel tests at a time, because they mostly wait. It retries the goroutine leak check, because
// both libraries leave goroutines running for a few seconds after they are closed.
func ClusterMain(m *testing.M) {
	if err := flag.Set("test.parallel", "4"); err != nil {
		panic(err)
	}
	code := m.Run()
	for range 20 {
		if code != 0 || goleak.Find() == nil {
			os.Exit(code)
		}
	}
	fmt.Fprintln(os.Stderr, goleak.Find())
	os.Exit(1)
}
