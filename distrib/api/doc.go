// Package api is what a Cambium cluster speaks with its clients and operators, as gRPC: the generated code of
// kv.proto and cluster.proto, which say what each message means.
//
// The files are known as cambium/v1/*.proto: etcd has a kv.proto of its own, and a program may not have two of one name.
//
// Made with protoc 3.21, protoc-gen-go, protoc-gen-go-grpc and protoc-gen-go-vtproto of the versions below. The last makes what
// encodes and decodes the messages of kv.proto without reflection, which saves 5 % of what a put costs a cluster.
//
// To make it anew, install protoc (Debian's protobuf-compiler) and run, at the root of the repository:
//
//	PATH="$(go env GOPATH)/bin:$PATH" go generate ./distrib/api
package api

//go:generate go install google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.12
//go:generate go install google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.6.2
//go:generate go install github.com/planetscale/vtprotobuf/cmd/protoc-gen-go-vtproto@v0.6.0
//go:generate protoc -I cambium/v1=. --go_out=. --go_opt=module=github.com/cambiumdb/cambium/distrib/api --go-grpc_out=. --go-grpc_opt=module=github.com/cambiumdb/cambium/distrib/api cambium/v1/kv.proto cambium/v1/cluster.proto
//go:generate protoc -I cambium/v1=. --go-vtproto_out=. --go-vtproto_opt=module=github.com/cambiumdb/cambium/distrib/api,features=marshal+unmarshal+size cambium/v1/kv.proto
