package node_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/spf13/pflag"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/node"
)

// This example runs a single-node cluster inside the program and uses it through a client.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "cambium")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	n, err := node.Start(ctx, node.Config{Name: "n1", Dir: dir, Listen: "127.0.0.1:0", BootstrapExpect: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer n.Close(ctx)

	kv, err := client.Open(ctx, client.Options{Endpoints: []string{n.Addr()}})
	if err != nil {
		log.Fatal(err)
	}
	defer kv.Close()
	if _, err := kv.Put(ctx, []byte("greeting"), []byte("hello"), client.PutOptions{}); err != nil {
		log.Fatal(err)
	}
	item, err := kv.Get(ctx, []byte("greeting"), client.GetOptions{})
	if err != nil {
		log.Fatal(err)
	}
	value, err := item.Value()
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(string(value))
	// Output: hello
}

// The first node creates a cluster. The second node joins it through the address of the first.
func ExampleStart_join() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "cambium")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	n1, err := node.Start(ctx, node.Config{Name: "n1", Dir: dir + "/n1", Listen: "127.0.0.1:0", BootstrapExpect: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer n1.Close(ctx)

	n2, err := node.Start(ctx, node.Config{
		Name:   "n2",
		Dir:    dir + "/n2",
		Listen: "127.0.0.1:0",
		Join:   []string{n1.Addr()},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer n2.Close(ctx)

	fmt.Println("same cluster:", n1.ClusterID() == n2.ClusterID())
	// Output: same cluster: true
}

// A program can accept the same flags, environment variables and configuration file as kvnode.
// Flags override the environment.
func ExampleLoadConfig() {
	flags := pflag.NewFlagSet("server", pflag.ExitOnError)
	node.AddFlags(flags)
	if err := flags.Parse([]string{"--name", "n1", "--memory", "512MiB"}); err != nil {
		log.Fatal(err)
	}
	environ := []string{"CAMBIUM_DIR=/var/lib/cambium", "CAMBIUM_MEMORY=1GiB"} // usually os.Environ()

	cfg, err := node.LoadConfig(flags, environ)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(cfg.Name, cfg.Dir, cfg.Listen, cfg.Memory>>20)
	// Output: n1 /var/lib/cambium 127.0.0.1:7800 512
}

func ExampleConfig_Validate() {
	err := node.Config{Name: "n1", Dir: "/var/lib/cambium", Replicas: 9}.Validate()
	fmt.Println(errors.Is(err, node.ErrInvalidConfig))
	fmt.Println(err)
	// Output:
	// true
	// replicas is "9": want a number from 1 to 7
}
