package transport

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

type unary struct{ api.UnimplementedKVServer }

func (unary) Put(context.Context, *api.PutRequest) (*api.PutResponse, error) {
	return &api.PutResponse{Siblings: 1}, nil
}

// BenchmarkPut compares concurrent 1 KiB merges through a Client with unary gRPC puts.
func BenchmarkPut(b *testing.B) {
	value, key := make([]byte, 1<<10), []byte("0123456789abcdef")
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	g, addr := grpc.NewServer(grpc.ForceServerCodecV2(ServerCodec(encoding.GetCodecV2("proto")))), listener.Addr().String()
	server := NewServer(serverOptions(&echo{}))
	server.Register(g)
	api.RegisterKVServer(g, unary{})
	go g.Serve(listener)
	client := NewClient(ClientOptions{Node: newFakeNode(1, addr), Local: &echo{}})
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		b.Fatal(err)
	}
	defer func() {
		client.Close()
		_ = conn.Close()
		g.Stop()
		server.Close()
	}()
	kv := api.NewKVClient(conn)
	run := func(name string, put func() error) {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			b.SetParallelism(64)
			var failed atomic.Int64
			b.RunParallel(func(pb *testing.PB) {
				for pb.Next() {
					if put() != nil {
						failed.Add(1)
					}
				}
			})
			if n := failed.Load(); n > 0 {
				b.Fatalf("%d puts failed", n)
			}
		})
	}
	merge := &core.MergeRequest{Key: key, Record: core.Record{{Dot: dot(1), Value: distrib.Value{Data: value}}}}
	run("stream", func() error {
		_, err := client.Merge(b.Context(), 2, merge)
		return err
	})
	run("async", func() error {
		result := make(chan error, 1)
		client.StartMerge(time.Now().Add(time.Minute), 2, merge, func(_ int, err error) { result <- err })
		return <-result
	})
	run("unary", func() error {
		_, err := kv.Put(b.Context(), &api.PutRequest{Key: key, Value: value})
		return err
	})
}
