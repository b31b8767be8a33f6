package demo

import (
	"fmt"
	"strings"
)

// connectHelp returns the nodes' addresses and examples of how to connect to them.
func connectHelp(list []nodeInfo) string {
	var b strings.Builder
	var grpc, quoted []string
	for _, n := range list {
		fmt.Fprintf(&b, "  %s  grpc %s  http %s\n", n.Name, n.GRPC, n.HTTP)
		grpc, quoted = append(grpc, n.GRPC), append(quoted, fmt.Sprintf("%q", n.GRPC))
	}
	fmt.Fprintf(&b, "\nFrom another terminal:\n  kvctl --endpoint %s get color\n", strings.Join(grpc, ","))
	fmt.Fprintf(&b, "From Go:\n  c, err := client.Open(ctx, client.Options{Endpoints: []string{%s}})\n  v, err := c.Get(ctx, []byte(\"color\"), client.GetOptions{})\n", strings.Join(quoted, ", "))
	return b.String()
}
