# shellcheck shell=bash
# Runs a cluster of real processes for the scripts that source this file from the repository's root.
# Node nN listens on $net.N, keeps its data in $dir/nN and logs to $dir/nN.log.

dir=$(mktemp -d)
net=127.$((RANDOM % 200 + 20)).$((RANDOM % 250))
flags=()           # for the nodes; @ stands for a node's IP address
await_seconds=3600 # the timeout of await
declare -A pid
unset CAMBIUM_CA CAMBIUM_CERT CAMBIUM_KEY CAMBIUM_NAMESPACE CAMBIUM_ENCRYPTION_KEY

clean_up() {
  local status=$?
  kill -9 $(jobs -p) 2>/dev/null || true
  wait 2>/dev/null
  if ((status > 0 && status < 128)); then echo "the data and the logs remain in $dir" >&2; else rm -rf "$dir"; fi
}
trap clean_up EXIT

fail() { echo "FAILED: $*" >&2; tail -n 5 "$dir"/*.log >&2; exit 1; }
origin() { echo "$(date +%F), commit $(git rev-parse --short=12 HEAD), $(nproc) CPUs"; }
# await runs a command until it succeeds.
await() {
  local end=$((SECONDS + await_seconds))
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < end)) || fail "timed out waiting for: $*"
    sleep 0.2
  done
}
# start N [FLAG..] starts node nN.
start() {
  bin/kvnode start --name "n$1" --dir "$dir/n$1" --listen "$net.$1:7800" --http "$net.$1:7801" "${flags[@]/@/$net.$1}" "${@:2}" \
    --bootstrap-expect 3 --join "$net.1:7800,$net.2:7800,$net.3:7800" >/dev/null 2>>"$dir/n$1.log" &
  pid[$1]=$!
}
ready() { curl -fs "http://$net.$1:7801/readyz"; }
start_cluster() {
  for n in 1 2 3; do start $n; done
  for n in 1 2 3; do await ready $n; done
}
# disk_bytes read|write prints the total of all nodes.
disk_bytes() { for p in "${pid[@]}"; do cat "/proc/$p/io"; done | awk -v field="$1_bytes:" '$1 == field {s += $2} END {printf "%.0f", s}'; }
