#!/usr/bin/env bash
# Follows the runbook's upgrade from the real release 0.3.0, under the checked loads of both
# releases' Go clients.
. deploy/test/lib.sh
. deploy/test/load.sh

old=$work/old new=$repo/bin
addresses=127.0.0.1:7800,127.0.0.2:7800,127.0.0.3:7800
pids=()
list='{"key": "queue", "type": "list", "members": [{"name": "first"}]}'

build_old() {
  go build -C "$tools/cambium-0.3.0" -buildvcs=false -o "$old/" ./cmd/kvnode ./cmd/kvctl ./$checkedload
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
  verify_collections
  say "$1: $2"
}

write_collections() {
  prints '^1$' redis-cli hset profile name Ada
  prints '^loaded 1 ' "$old/kvctl" load - <<<"$list"
}

# verify_collections reads the collections on every node, with both releases of kvctl.
verify_collections() {
  local i
  for i in 1 2 3; do
    prints '^Ada$' redis-cli -h 127.0.0.$i hget profile name
    prints '^first$' redis-cli -h 127.0.0.$i lindex queue 0
    prints '^hash.name=Ada$' kvctl --endpoint 127.0.0.$i:7800 get profile
    prints '^hash.name=Ada$' "$old/kvctl" --endpoint 127.0.0.$i:7800 get profile
  done
}

# pair prints the two keys that the checks of transactions write.
pair() { redis-cli mget pair/a pair/b | paste -sd ' '; }

# multi A B writes the pair in a Redis transaction on n1.
multi() { printf '%s\n' multi "set pair/a $1" "set pair/b $2" exec | redis-cli; }

# verify_mset VALUE writes the pair with MSET, which works at every stage.
verify_mset() {
  prints '^OK$' redis-cli mset pair/a "$1" pair/b "$1"
  prints "^$1 $1\$" pair
}

# refuses_transactions VALUE requires that the cluster refuses transactions, and that they write nothing.
refuses_transactions() {
  verify_mset "$1"
  prints 'EXECABORT.*finalize-upgrade' multi 1 2
  refuses 'finalize-upgrade' kvctl txn put pair/a 1 put pair/b 2
  prints "^$1 $1\$" pair
  say "$1: transactions are refused, and MSET works"
}

verify_transactions() {
  verify_mset 50
  kvctl txn if-value pair/a 50 if-value pair/b 50 put pair/a 30 put pair/b 70
  refuses 'condition on "pair/a" failed' kvctl txn if-value pair/a 50 put pair/a 0 put pair/b 100
  prints '^30 70$' pair
  prints '^OK$' multi 10 90
  prints '^pair/b.90$' kvctl txn if-value pair/a 10 get pair/b
  say "finalized: transactions work"
}

build_old
prints 'version 0\.3\.0' "$old/kvnode" --version
export CAMBIUM_ENDPOINT=$addresses
for i in 1 2 3; do start "$old" $i; done
await_ready 1 2 3
for program in "$old/checkedload" "$work/checkedload"; do
  start_load "$program" n1=127.0.0.1:7800,n2=127.0.0.2:7800,n3=127.0.0.3:7800
done
write_collections
reach original "14 14 14 14"
prints . "$old/kvctl" backup create "$work/backups"
cp -r "$work/backups" "$work/old-backups"
cp "$work/keys" "$work/old-keys"

replace "$new" 1 2
reach mixed "14 15 15 14"
refuses_transactions mixed
refuses "upgrade them first: n3" kvctl cluster finalize-upgrade
replace "$new" 3
reach unfinalized "14 15 15 15"
refuses_transactions unfinalized
replace "$old" 1 2 3
reach rollback "14 14 14 14"
prints '^unfinalized unfinalized$' pair
verify_mset rollback
replace "$new" 3 2 1
prints . kvctl cluster finalize-upgrade
reach finalized "15 15 15 15"

for i in 1 2 3; do within 30 prints '^cambium_cluster_version 15$' curl -fsS "127.0.0.$i:7801/metrics"; done
verify_transactions
stop 3
refuses "incompatible version" node "$old" 3
start "$new" 3
await_ready 3
verify_loads
verify_keys

# restore NODES KVCTL PREFIX restores a backup into a new cluster, with the programs in those directories.
restore() {
  recreate "$1"
  prints . "$2/kvctl" backup verify "$work/$3backups"
  prints . "$2/kvctl" backup restore "$work/$3backups"
  verify_keys "$work/$3keys"
  verify_collections
}

say "a new backup follows the old one, and each release restores the backups of the other"
prints . kvctl backup create "$work/backups"
restore "$new" "$new" old-
within 30 prints '^15 15 15 15$' versions
restore "$new" "$old" ""
restore "$old" "$new" ""
prints '^10 90$' pair
