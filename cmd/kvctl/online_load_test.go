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
	"testing"
	"testing/synctest"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/dataset"
)

var datasetFlag = flag.String("dataset", "", "absolute path of the data set `file` for TestScripts/cluster_load (default: generated pairs)")

// cmdDataset implements the script command "dataset". It sets $DATASET to the file of -dataset, or
// to a generated file in which keys repeat, both within a batch and across batches.
func cmdDataset(ts *testscript.TestScript, _ bool, _ []string) {
	path := *datasetFlag
	if path == "" {
		var b strings.Builder
		for i := range loadBatchPairs + 200 {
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
	if code := (&app{stdout: out, stderr: os.Stderr}).run(context.Background(), []string{"--endpoint", ts.Getenv("E"), "scan", "-o", "jsonl"}); code != exitOK {
		ts.Fatalf("scan exited with %d", code)
	}
	total := len(want)
	for line := range strings.Lines(ts.ReadFile("scanned.jsonl")) {
		var got item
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

func TestLoadRetries(t *testing.T) {
	overloaded := &client.Error{Outcome: client.Failed, Reason: api.ReasonOverloaded, RetryAfter: time.Second}
	unknown := &client.Error{Outcome: client.Unknown, Reason: api.ReasonTimeout, OpID: distrib.OpID{7}, Since: 9}
	// store loads two pairs. answer receives each write of the second one, and the elapsed time.
	store := func(answer func(w client.Write, elapsed time.Duration) error) (elapsed time.Duration, err error) {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			w := &loadWriter{retryFor: 15 * time.Second, atLine: (&loader{name: "f"}).atLine, warnings: io.Discard, window: loadBatchPairs}
			w.put = func(_ context.Context, writes []client.Write) []client.PutResult {
				results := make([]client.PutResult, len(writes))
				for i, write := range writes {
					if string(write.Key) == "b" {
						results[i].Err = answer(write, time.Since(start))
					}
				}
				return results
			}
			err = w.store(t.Context(), []dataset.Pair{{Key: []byte("a"), Line: 1}, {Key: []byte("b"), Line: 2}})
			elapsed = time.Since(start)
		})
		return elapsed, err
	}

	elapsed, err := store(func(_ client.Write, elapsed time.Duration) error {
		if elapsed < time.Minute {
			return overloaded
		}
		return nil
	})
	require.NoError(t, err, "overload must only slow a load down")
	require.Equal(t, time.Minute, elapsed)

	var seen []client.PutOptions
	answers := []error{unknown, overloaded, &client.Error{Outcome: client.Failed, Reason: api.ReasonAborted}, nil}
	record := func(w client.Write, _ time.Duration) error {
		seen = append(seen, w.Options)
		return answers[len(seen)-1]
	}
	_, err = store(record)
	require.NoError(t, err)
	retry := client.PutOptions{OpID: unknown.OpID, Since: unknown.Since, Retried: true}
	require.Equal(t, []client.PutOptions{{}, retry, retry, {}}, seen)

	seen = nil
	eventual := &client.Error{Outcome: client.Unknown, Reason: api.ReasonTimeout, Ticket: []byte("ticket")}
	answers = []error{eventual, overloaded, &client.Error{Outcome: client.Unknown, Reason: api.ReasonTicketExpired, Ticket: eventual.Ticket}, nil}
	_, err = store(record)
	require.ErrorIs(t, err, client.ErrTicketExpired, "a new ticket could bring back an overwritten value")
	retry = client.PutOptions{Ticket: eventual.Ticket}
	require.Equal(t, []client.PutOptions{{}, retry, retry}, seen)

	elapsed, err = store(func(client.Write, time.Duration) error { return unknown })
	require.ErrorContains(t, err, "f: line 2: ")
	require.Equal(t, 15*time.Second, elapsed)

	elapsed, err = store(func(client.Write, time.Duration) error { return &client.Error{Reason: api.ReasonInvalidArgument} })
	require.ErrorIs(t, err, client.ErrInvalid)
	require.Zero(t, elapsed)
}
