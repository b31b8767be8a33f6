// Package query is the gRPC service through which a web console queries other nodes, generated from
// query.proto.
//
// To regenerate the code, install protoc 3.21 and run go generate, as described in package api.
package query

//go:generate go install google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.12
//go:generate go install google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.6.2
//go:generate protoc --go_out=. --go_opt=paths=source_relative --go-grpc_out=. --go-grpc_opt=paths=source_relative query.proto
