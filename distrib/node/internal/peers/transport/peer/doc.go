// Package peer has the gRPC services that carry requests between nodes, generated from peer.proto.
// Only package transport should use the service Peer.
//
// To regenerate the code, install protoc 3.21 and run go generate, as described in package api.
package peer

//go:generate go install google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.12
//go:generate go install google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.6.2
//go:generate protoc --go_out=. --go_opt=paths=source_relative --go-grpc_out=. --go-grpc_opt=paths=source_relative peer.proto
