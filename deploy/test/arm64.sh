#!/usr/bin/env bash
# Runs one node and the engine's short tests as linux/arm64 under qemu-user, without cgo. The
# emulator has Arm's instructions, but the memory ordering of the host.
. deploy/test/lib.sh

# Nodes and tests execute their own binaries, so the kernel has to start the emulator. A binfmt_misc
# mount in a new user namespace arranges that without affecting the rest of the machine.
if [ "${1:-}" != --inside ]; then
  exec unshare --map-root-user --mount "$0" --inside
fi
mount --mkdir -t binfmt_misc none "$work/binfmt" || cannot_run "a private binfmt_misc needs Linux 6.7 or later"
# These are the ELF header's fields for an executable and for AArch64.
printf '%s\n' ":arm64:M:16:\x02\x00\xb7\x00::$(command -v qemu-aarch64):" >"$work/binfmt/register"
# The emulator's default processor has pointer authentication and SVE, which are slow to emulate.
export CGO_ENABLED=0 GOARCH=arm64 QEMU_CPU=neoverse-n1 CAMBIUM_ENDPOINT=127.0.0.1:7800

start_node() {
  "$work/kvnode" start --name n1 --dir "$work/n1" --resp 127.0.0.1:6379 --replicas 1 --bootstrap-expect 1 >"$work/n1.out" &
  node=$!
  within 120 grep -q '^ready ' "$work/n1.out"
  rm "$work/n1.out"
}

say "a node serves puts, gets and a Lua script"
go build -o "$work/kvnode" ./cmd/kvnode
start_node
within 60 kvctl put greeting hello
within 60 prints '^hello$' kvctl get greeting
within 120 prints '^OK$' redis-cli eval 'return redis.call("set", KEYS[1], 6 * 7)' 1 answer # its worker starts slowly

say "the node keeps its data after a crash"
kill -KILL "$node"
wait "$node" 2>/dev/null || true
start_node
within 60 prints '^hello$' kvctl get greeting
within 60 prints '^42$' redis-cli get answer
kill "$node"
wait "$node" || fail "the node did not shut down cleanly"

# These tests would measure the emulator.
skipped=TestMemoryBudget                   # its own memory counts as resident
skipped+='|TestPrefer'                     # it ignores the advice to use huge pages
skipped+='|TestCumulativeStatsMatchKernel' # its statx reports no direct I/O, so the kernel counts cached pages

say "the engine's short tests pass, without $skipped"
go list -deps -f '{{if and .Module .Module.Main}}{{.ImportPath}}{{end}}' ./engine |
  GOGC=400 xargs go test -short -count=1 -vet=off -timeout 20m -skip "^($skipped)\$" ./engine
