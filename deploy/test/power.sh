#!/usr/bin/env bash
# Cuts the power of the engine and of three nodes, on ext4 and xfs. The comment of package power
# explains how. SEED repeats the random choices of an earlier run.
. deploy/test/lib.sh

[[ -w /dev/fuse && -w /dev/loop-control ]] || cannot_run "the simulated drives need /dev/fuse and /dev/loop-control"
for fs in ext4 xfs; do
  grep -qw $fs /proc/filesystems || modprobe --dry-run $fs || cannot_run "the kernel does not support $fs"
done

seed=${SEED:-$RANDOM}
say "cutting the power with SEED=$seed"
go test -count=1 -vet=off -timeout 30m -v -artifacts -outputdir "$work" ./distrib/node/internal/testing/power -kvnode "$repo/bin/kvnode" -seed "$seed"
