# shellcheck shell=bash
# Checked loads, and keys that are written once. The latter reveal a loss that a load would overwrite.

checkedload=distrib/node/internal/testing/checkedload
go build -o "$work/checkedload" ./$checkedload
load_pids=() load_inputs=() load_outputs=()

# start_load PROGRAM NAME=ADDRESS,.. starts a build of checkedload.
start_load() {
  local name=load${#load_pids[@]} input output
  mkfifo "$work/$name".{in,out}
  "$1" -nodes "$2" -prefix "$name/" -dir "$work" <"$work/$name.in" >"$work/$name.out" &
  load_pids+=($!)
  exec {input}>"$work/$name.in" {output}<"$work/$name.out"
  load_inputs+=("$input")
  load_outputs+=("$output")
  await_progress
}

# await_progress waits until every load has completed more operations.
await_progress() {
  local fd
  for fd in "${load_inputs[@]}"; do echo progress >&"$fd"; done
  for fd in "${load_outputs[@]}"; do read -r -u "$fd" || fail "a load has stopped making progress"; done
}

# verify_loads stops the loads, and requires that their checks pass.
verify_loads() {
  local fd pid
  await_progress
  for fd in "${load_inputs[@]}"; do echo verify >&"$fd"; done
  for pid in "${load_pids[@]}"; do wait "$pid"; done
}

# write_keys NAME writes 2,000 keys with random values, and takes a lock.
write_keys() {
  head -c 1500000 /dev/urandom | base64 -w 1000 | awk -v name="$1" '{print "once/" name NR "\t" $0}' | tee -a "$work/keys" |
    jq -Rc 'split("\t") | {key: .[0], value: .[1]}' | kvctl load - >/dev/null
  kvctl cas "once/$1-lock" holder --absent >/dev/null
  printf 'once/%s-lock\tholder\n' "$1" >>"$work/keys"
}

# verify_keys [FILE] requires exactly the keys that write_keys has written, and that its locks are held.
verify_keys() {
  local keys=${1:-$work/keys} lock
  kvctl scan --prefix once/ 2>"$work/scan.log" | sort | cmp - <(sort "$keys")
  for lock in $(grep -o '^once/.*-lock' "$keys"); do refuses holder kvctl cas "$lock" thief --absent; done
}
