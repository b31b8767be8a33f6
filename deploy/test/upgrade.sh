#!/usr/bin/env bash
# Follows the runbook's upgrade from the real release 0.2.0, under the checked loads of both
# releases' Go clients.
. deploy/test/lib.sh
. deploy/test/load.sh

old=$work/old new=$repo/bin
addresses=127.0.0.1:7800,127.0.0.2:7800,127.0.0.3:7800
pids=()
list='{"key": "queue", "type": "list", "members": [{"name": "first"}]}'

# build_old builds the release's commands unchanged. It adds checkedload to the release's test code.
build_old() {
  local source=$tools/cambium-0.2.0 testing=distrib/internal/testing
  go build -C "$source" -buildvcs=false -o "$old/" ./cmd/kvnode ./cmd/kvctl
  mkdir -p "$old"/src/{chaos,checkedload}
  cp "$source/$testing"/chaos/*.go "$old/src/chaos"
  cp $checkedload/main.go "$old/src/checkedload"
  sed -i "s/keyPrefix/KeyPrefix/g; s|distrib/node/internal/testing|$testing|" "$old"/src/*/*.go
  mount -t overlay -o "lowerdir=$old/src:$source/$testing" none "$source/$testing"
  go build -C "$source" -buildvcs=false -o "$old/" ./$testing/checkedload
}

# node DIR N runs node nN with the kvnode in DIR.
node() {
  exec "$1/kvnode" start --name "n$2" --dir "$work/n$2" --listen "127.0.0.$2:7800" --http "127.0.0.$2:7801" \
    --resp "127.0.0.$2:6379" --memory 256MiB --join $addresses --bootstrap-expect 3
}

start() {
  node "$@" >>"$work/n$2.log" 2>&1 &
  pids[$2]=$!
}

stop() {
  kill "${pids[$1]}"
  wait "${pids[$1]}"
}

await_ready() {
  local i
  for i; do within 120 curl -fsS "127.0.0.$i:7801/readyz"; done
  prints . kvctl doctor --wait 3m
}

# replace DIR N.. restarts nodes one at a time. Each misses some writes, so it needs its peers' hints.
replace() {
  local i
  for i in "${@:2}"; do
    stop "$i"
    await_progress
    start "$1" "$i"
    await_ready "$i"
    await_progress
  done
}

# recreate DIR replaces the cluster with an empty one.
recreate() {
  local i
  for i in 1 2 3; do stop $i; done
  rm -r "$work"/n{1,2,3}
  for i in 1 2 3; do start "$1" $i; done
  await_ready 1 2 3
}

# versions prints the cluster version, and the highest version that each node supports.
versions() { kvctl cluster status -o json | jq -r '[.cluster_version, (.members | sort_by(.name)[].versions[-2:])] | join(" ")'; }

# reach NAME VERSIONS checks a stage of the upgrade with both releases of kvctl.
reach() {
  within 30 prints "^$2\$" versions
  write_keys "$1-new"
  PATH=$old:$PATH write_keys "$1-old"
  verify_keys
  PATH=$old:$PATH verify_keys
  say "$1: $2"
}

# refuse_collections checks that neither a new node nor an old one stores a collection.
refuse_collections() {
  refuses finalize-upgrade redis-cli -e hset profile name Ada
  refuses finalize-upgrade kvctl --endpoint 127.0.0.3:7800 load - <<<"$list"
  prints '^0$' redis-cli exists profile queue
}

verify_collections() {
  prints '^Ada$' redis-cli -h 127.0.0.2 hget profile name
  prints '^first$' redis-cli -h 127.0.0.3 lindex queue 0
  prints '^hash.name=Ada$' kvctl get profile
  refuses "holds a hash" "$old/kvctl" get profile
}

build_old
prints 'version 0\.2\.0' "$old/kvnode" --version
export CAMBIUM_ENDPOINT=$addresses
for i in 1 2 3; do start "$old" $i; done
await_ready 1 2 3
for program in "$old/checkedload" "$work/checkedload"; do
  start_load "$program" n1=127.0.0.1:7800,n2=127.0.0.2:7800,n3=127.0.0.3:7800
done
reach original "13 13 13 13"
prints . "$old/kvctl" backup create "$work/backups"
cp -r "$work/backups" "$work/old-backups"
cp "$work/keys" "$work/old-keys"

replace "$new" 1 2
reach mixed "13 14 14 13"
refuse_collections
refuses "upgrade them first: n3" kvctl cluster finalize-upgrade
replace "$new" 3
reach unfinalized "13 14 14 14"
refuse_collections
replace "$old" 1 2 3
reach rollback "13 13 13 13"
replace "$new" 3 2 1
prints . kvctl cluster finalize-upgrade
reach finalized "14 14 14 14"
prints '^1$' redis-cli hset profile name Ada
prints '^loaded 1 ' kvctl load - <<<"$list"
verify_collections

within 30 prints '^cambium_cluster_version 14$' curl -fsS 127.0.0.3:7801/metrics
stop 3
refuses "incompatible version" node "$old" 3
start "$new" 3
await_ready 3
verify_loads
verify_keys

say "a new backup follows the old one, and both restore into new clusters"
prints . kvctl backup create "$work/backups"
for prefix in old- ""; do
  recreate "$new"
  prints . kvctl backup verify "$work/${prefix}backups"
  prints . kvctl backup restore "$work/${prefix}backups"
  verify_keys "$work/${prefix}keys"
done
verify_collections

say "the old release does not restore a collection as a string"
recreate "$old"
refuses "finalize-upgrade; the cluster is unchanged" kvctl backup restore "$work/backups"
refuses "a tombstone has a value" "$old/kvctl" backup restore "$work/backups"
