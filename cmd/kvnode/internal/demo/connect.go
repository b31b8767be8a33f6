package demo

import (
	"fmt"
	"strings"
)

// connectHelp returns the nodes' addresses and examples of how to connect to them. web is the URL
// of the demo's HTTP server.
func connectHelp(list []nodeInfo, web string) string {
	var b strings.Builder
	var grpc, quoted []string
	for _, n := range list {
		fmt.Fprintf(&b, "  %s  grpc %s  http %s  redis %s\n", n.Name, n.GRPC, n.HTTP, n.RESP)
		grpc, quoted = append(grpc, n.GRPC), append(quoted, fmt.Sprintf("%q", n.GRPC))
	}
	fmt.Fprintf(&b, "\nIn a browser:\n  %s\n", web)
	fmt.Fprintf(&b, "From another terminal:\n  kvctl --endpoint %s get color\n", strings.Join(grpc, ","))
	fmt.Fprintf(&b, "  curl -X PUT -d red %s/v1/kv/color\n  curl %[1]s/v1/kv/color\n", web)
	host, port, _ := strings.Cut(list[0].RESP, ":")
	fmt.Fprintf(&b, "  redis-cli -h %s -p %s incr visits\n", host, port)
	fmt.Fprintf(&b, "From Go:\n  c, err := client.Open(ctx, client.Options{Endpoints: []string{%s}})\n"+
		"  v, err := c.Get(ctx, []byte(\"color\"), client.GetOptions{})\n", strings.Join(quoted, ", "))
	return b.String()
}
