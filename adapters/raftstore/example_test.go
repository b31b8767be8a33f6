package raftstore_test

import (
	"fmt"
	"io"
	"log"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cambiumdb/cambium/adapters/raftstore"
	"github.com/cambiumdb/cambium/engine"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// This example runs a cluster of one node. A real node has its files on a disk, and uses
// raft.NewFileSnapshotStore and raft.NewTCPTransport.
func Example() {
	store, err := raftstore.Open("raft", &engine.Options{FS: engine.NewMemFS()})
	check(err)
	defer store.Close()

	config := raft.DefaultConfig()
	config.LocalID, config.LogOutput = "node1", io.Discard
	config.HeartbeatTimeout, config.LeaderLeaseTimeout = 10*time.Millisecond, 10*time.Millisecond
	address, transport := raft.NewInmemTransport("")
	node, err := raft.NewRaft(config, &raft.MockFSM{}, store, store, raft.NewInmemSnapshotStore(), transport)
	check(err)
	check(node.BootstrapCluster(raft.Configuration{Servers: []raft.Server{{ID: "node1", Address: address}}}).Error())
	<-node.LeaderCh()

	applied := node.Apply([]byte("hello"), 0)
	check(applied.Error())
	check(node.Shutdown().Error())

	var entry raft.Log
	check(store.GetLog(applied.Index(), &entry))
	fmt.Printf("%s %s\n", entry.Type, entry.Data)
	// Output: LogCommand hello
}
