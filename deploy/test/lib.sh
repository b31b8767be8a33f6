# shellcheck shell=bash
# Helpers for the steps of make test-deploy. A step starts in the repository's root, keeps its files
# in $work, and fails at the first command that fails.
set -Eeuo pipefail
exec {terminal}>&2 # the command that fails may have redirected its errors
trap '((BASH_SUBSHELL > 0)) || echo "FAILED: ${BASH_SOURCE[0]}:$LINENO: $BASH_COMMAND" >&$terminal' ERR

repo=$PWD
tools=${XDG_CACHE_HOME:-$HOME/.cache}/cambium/deploy # filled by .ci/tools

say() { echo "-- ${SECONDS}s: $*"; }

fail() {
  echo "FAILED: $*" >&2
  exit 1
}

cannot_run() {
  echo "skipped: $*" >&2
  exit 77
}

# The steps change the network, /etc and the kernel's settings.
[[ $0 != *.sh || -e /run/cambium-sandbox ]] || fail "$0 runs only in a sandbox; use make test-deploy"

# within SECONDS COMMAND.. retries a command until it succeeds.
within() {
  local end=$((SECONDS + $1)) output
  shift
  until output=$("$@" 2>&1); do
    ((SECONDS < end)) || fail "timed out waiting for $*: $output"
    sleep 1
  done
}

# prints PATTERN COMMAND.. requires that a command succeeds, and that a line of its output matches.
prints() {
  local output
  output=$("${@:2}" 2>&1) || fail "${*:2}: $output"
  grep -Eq -- "$1" <<<"$output" || fail "${*:2}: want /$1/, got: $output"
}

# refuses PATTERN COMMAND.. requires that a command fails, and that a line of its output matches.
refuses() {
  local output
  if output=$("${@:2}" 2>&1); then fail "${*:2}: want a failure, got: $output"; fi
  grep -Eq -- "$1" <<<"$output" || fail "${*:2}: want /$1/, got: $output"
}

# documented FILE HEADING [N] prints the Nth sh block in a section of a document. If there is none,
# it prints a command that fails.
documented() {
  awk -v heading="## $2" -v want="${3:-1}" '
    /^## / { section = ($0 == heading) }
    /^```/ { inside = (section && $0 == "```sh" && ++blocks == want); next }
    inside { print }
    END { if (blocks < want) print "false" }' "$repo/$1"
}

# create_hosts makes the network namespaces h1 to h3, at 10.0.0.1 to 10.0.0.3. The caller is 10.0.0.254.
create_hosts() {
  local i
  ip link add lan address 02:00:00:00:00:fe up type bridge
  ip address add 10.0.0.254/24 dev lan
  for i in 1 2 3; do
    ip netns add h$i
    ip link add h$i up master lan type veth peer name eth0 netns h$i
    ip -n h$i address add 10.0.0.$i/24 dev eth0
    ip -n h$i link set eth0 up
    ip -n h$i link set lo up
  done
}
