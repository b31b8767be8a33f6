package main

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	"github.com/rogpeppe/go-internal/testscript"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/cmd/internal/ctl"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/dataset"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

var datasetFlag = flag.String("dataset", "", "absolute path of the data set `file` for TestScripts/cluster_load (default: generated pairs)")

// cmdDataset implements the script command "dataset". It sets $DATASET to the file of -dataset, or
// to a generated file in which keys repeat, both within a batch and across batches.
func cmdDataset(ts *testscript.TestScript, _ bool, _ []string) {
	path := *datasetFlag
	if path == "" {
		var b strings.Builder
		for i := range 1200 { // a batch has 1,000 pairs
			fmt.Fprintf(&b, "{\"key\":\"key %d\",\"value\":\"line %d\"}\n", i%400, i)
		}
		path = ts.MkAbs("generated.jsonl")
		ts.Check(os.WriteFile(path, []byte(b.String()), 0o644))
	}
	ts.Setenv("DATASET", path)
}

// cmdScanned implements the script command "scanned". It runs kvctl scan, and requires each key of
// $DATASET exactly once, with its last value and without siblings.
func cmdScanned(ts *testscript.TestScript, _ bool, _ []string) {
	src, err := dataset.Open(ts.Getenv("DATASET"))
	ts.Check(err)
	defer src.Close()
	want := map[string]string{}
	for p, err := src.Next(); err != io.EOF; p, err = src.Next() {
		ts.Check(err)
		want[string(p.Key)] = string(p.Value)
	}
	out, err := os.Create(ts.MkAbs("scanned.jsonl"))
	ts.Check(err)
	defer out.Close()
	args := []string{"--endpoint", ts.Getenv("E"), "scan", "-o", "jsonl"}
	if code := ctl.Run(context.Background(), args, ctl.Options{Stdout: out, Stderr: os.Stderr}); code != exitOK {
		ts.Fatalf("scan exited with %d", code)
	}
	total := len(want)
	for line := range strings.Lines(ts.ReadFile("scanned.jsonl")) {
		var got struct {
			inspect.Key
			inspect.Value
			Siblings []json.RawMessage
		}
		ts.Check(json.Unmarshal([]byte(line), &got))
		key := string(got.Key.Bytes())
		if value, ok := want[key]; !ok || len(got.Siblings) > 0 || string(got.Value.Bytes()) != value {
			ts.Fatalf("unexpected or repeated result: %.300s", line)
		}
		delete(want, key)
	}
	if len(want) > 0 {
		ts.Fatalf("the scan missed %d of %d keys", len(want), total)
	}
	ts.Logf("scanned %d keys, each once and without siblings", total)
}

// cmdSiblings implements the script command "siblings KEY N". It writes KEY N times with the same
// context.
func cmdSiblings(ts *testscript.TestScript, _ bool, args []string) {
	ctx, key, all := context.Background(), []byte(args[0]), client.Level{Consistency: client.All}
	n, err := strconv.Atoi(args[1])
	ts.Check(err)
	c, err := client.Open(ctx, client.Options{Endpoints: strings.Split(ts.Getenv("E"), ","), Timeout: clusterTimeout})
	ts.Check(err)
	defer c.Close()
	got, err := c.Get(ctx, key, client.GetOptions{})
	ts.Check(err)
	for range n {
		_, err := c.Put(ctx, key, []byte("v"), client.PutOptions{Level: all, Context: got.Context})
		ts.Check(err)
	}
}

// cmdReserve implements the script command "reserve VAR KEY VALUE". It sets $VAR to the ticket for
// a put that has not been sent yet.
func cmdReserve(ts *testscript.TestScript, _ bool, args []string) {
	conn, err := grpc.NewClient(strings.Split(ts.Getenv("E"), ",")[0], grpc.WithTransportCredentials(insecure.NewCredentials()))
	ts.Check(err)
	defer conn.Close()
	digest := sha256.Sum256([]byte(args[2]))
	r, err := api.NewKVClient(conn).Reserve(context.Background(), &api.ReserveRequest{Key: []byte(args[1]), ValueSha256: digest[:]})
	ts.Check(err)
	ts.Setenv(args[0], base64.StdEncoding.EncodeToString(r.GetTicket()))
}
