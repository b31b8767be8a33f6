// Command etcd-peer runs an etcd server with the default configuration. "kvbench cluster" starts
// one for each member. It embeds etcd's server package, because etcd's own command cannot be
// installed at a pinned version with go install.
//
//	etcd-peer --name n1 --dir D --client 127.0.0.1:2379 --peer 127.0.0.1:2380 \
//		--cluster n1=http://127.0.0.1:2380,..
//
// It prints "ready" once it serves requests, and exits on SIGTERM. The exit code is 0 on success, 1
// on failure and 2 for a usage error.
package main

import (
	"context"
	"flag"
	"fmt"
	"net/url"
	"os"
	"os/signal"
	"syscall"

	"go.etcd.io/etcd/server/v3/embed"
)

func main() {
	cfg := embed.NewConfig()
	flag.StringVar(&cfg.Name, "name", "", "name of the member")
	flag.StringVar(&cfg.Dir, "dir", "", "data directory")
	client := flag.String("client", "", "host:port on which to serve clients")
	peer := flag.String("peer", "", "host:port on which to serve the other members")
	flag.StringVar(&cfg.InitialCluster, "cluster", "", "all members, as comma-separated NAME=PEER_URL pairs")
	flag.Parse()
	if cfg.Name == "" || cfg.Dir == "" || *client == "" || *peer == "" || flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	at := func(addr string) []url.URL { return []url.URL{{Scheme: "http", Host: addr}} }
	cfg.ListenClientUrls, cfg.AdvertiseClientUrls = at(*client), at(*client)
	cfg.ListenPeerUrls, cfg.AdvertisePeerUrls = at(*peer), at(*peer)
	cfg.QuotaBackendBytes = 8 << 30 // the mission scenario comes close to the default of 2 GiB
	cfg.LogLevel = "warn"
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := serve(ctx, cfg); err != nil {
		fmt.Fprintln(os.Stderr, "etcd-peer:", err)
		os.Exit(1)
	}
}

// serve runs the member until ctx is canceled.
func serve(ctx context.Context, cfg *embed.Config) error {
	e, err := embed.StartEtcd(cfg)
	if err != nil {
		return err
	}
	defer e.Close()
	select {
	case <-e.Server.ReadyNotify():
	case err := <-e.Err():
		return err
	case <-ctx.Done():
		return nil
	}
	fmt.Println("ready name=" + cfg.Name)
	select {
	case err := <-e.Err():
		return err
	case <-ctx.Done():
		return nil
	}
}
