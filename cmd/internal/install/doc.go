// Package install checks that a tagged version of this tree works with go install and go get, and
// checks the files of make release. It contains only tests. To run the installed programs on a real
// data set:
//
//	go test ./cmd/internal/install -v -dataset /path/to/FILE.jsonl.zst
package install
