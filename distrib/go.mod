module github.com/cambiumdb/cambium/distrib

go 1.27.0

require (
	github.com/klauspost/compress v1.21.1 // indirect
	github.com/pmezard/go-difflib v1.0.1-0.20181226105442-5d4384ee4fb2 // indirect
	go.yaml.in/yaml/v3 v3.0.6 // indirect
	golang.org/x/net v0.65.0 // indirect
	golang.org/x/text v0.45.0 // indirect
	google.golang.org/genproto/googleapis/rpc v0.0.0-20261221170044-6871568f69e5 // indirect
)

require (
	github.com/cambiumdb/cambium v0.4.0
	github.com/cockroachdb/datadriven v1.0.3
	github.com/kvtools/valkeyrie v1.0.0
	github.com/planetscale/vtprotobuf v0.6.2
	github.com/stretchr/testify v1.12.1
	github.com/zeebo/xxh3 v1.2.1
	go.uber.org/goleak v1.3.0
	golang.org/x/sync v0.25.0
	golang.org/x/sys v0.51.0
	golang.org/x/time v0.16.0
	google.golang.org/grpc v1.86.0
	google.golang.org/protobuf v1.36.12
	pgregory.net/rapid v1.3.0
)

replace github.com/cambiumdb/cambium => ..
