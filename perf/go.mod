module github.com/cambiumdb/cambium/perf

go 1.27.0

require (
	github.com/DataDog/zstd v1.5.7 // indirect
	github.com/RoaringBitmap/roaring/v2 v2.37.0 // indirect
	github.com/bits-and-blooms/bitset v1.24.4 // indirect
	github.com/cespare/xxhash/v2 v2.3.0 // indirect
	github.com/klauspost/compress v1.21.1 // indirect
	github.com/mschoch/smat v0.2.0 // indirect
	github.com/ncw/directio v1.0.5 // indirect
	github.com/pierrec/lz4/v4 v4.2.1 // indirect
	github.com/planetscale/vtprotobuf v0.6.2 // indirect
	github.com/pmezard/go-difflib v1.0.1-0.20181226105442-5d4384ee4fb2 // indirect
	github.com/zeebo/xxh3 v1.2.1 // indirect
	go.uber.org/goleak v1.3.0 // indirect
	go.yaml.in/yaml/v3 v3.0.6 // indirect
	golang.org/x/net v0.65.0 // indirect
	golang.org/x/term v0.49.0 // indirect
	golang.org/x/text v0.45.0 // indirect
	google.golang.org/genproto/googleapis/rpc v0.0.0-20261221170044-6871568f69e5 // indirect
	google.golang.org/protobuf v1.36.12 // indirect
)

replace github.com/cambiumdb/cambium => ..

require (
	github.com/HdrHistogram/hdrhistogram-go v1.4.0
	github.com/cambiumdb/cambium v0.4.0
	github.com/cambiumdb/cambium/distrib v0.4.0
	github.com/cockroachdb/datadriven v1.0.3
	github.com/stretchr/testify v1.12.1
	golang.org/x/sync v0.25.0
	golang.org/x/sys v0.51.0
	google.golang.org/grpc v1.86.0
	pgregory.net/rapid v1.3.0
)

replace github.com/cambiumdb/cambium/distrib => ../distrib

// Pebble, a dependency of cmd, requires this version but needs none of its packages. It still
// contains googleapis/rpc, which would make gRPC's imports ambiguous in the workspace. The directive
// is here because go.work has no such directive, and go install refuses one in cmd/go.mod.
exclude google.golang.org/genproto v0.0.0-20230410155749-daa745c078e1
