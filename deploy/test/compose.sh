#!/usr/bin/env bash
# Runs the image alone, and deploy/compose.yaml with Docker Compose on podman's API.
. deploy/test/lib.sh
. deploy/test/load.sh
. deploy/test/image.sh

compose() { timeout 300 docker-compose --progress quiet --file deploy/compose.yaml "$@"; }
inspect() { podman inspect --format "$@" | xargs; }

# up starts the services. kvctl then knows one IP address, and cannot resolve the nodes' names.
up() {
  compose up --no-build --wait
  prints . compose exec -T n1 kvctl --endpoint n1:7800 doctor --wait 2m
  CAMBIUM_ENDPOINT=$(inspect '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' cambium-n1-1):7800
}

# stop requires that no node has crashed, which the restart policy would hide.
stop() {
  prints '^0 0 0$' inspect '{{.RestartCount}}' cambium-n{1,2,3}-1
  compose stop
  prints '^0 0 0$' inspect '{{.State.ExitCode}}' cambium-n{1,2,3}-1
}

# send_large_values ADDRESS has 16 clients write and read 1 GB. They retry if a node is overloaded.
send_large_values() {
  local request=(curl -fsS --retry 20 --retry-delay 1 --output "$work/reply{}" "$1/v1/kv/large{}?timeout=30s")
  head -c 8000000 /dev/urandom >"$work/value"
  seq 128 | xargs -P 16 -I {} "${request[@]}" --upload-file "$work/value" 2>>"$work/curl.log"
  seq 128 | xargs -P 16 -I {} "${request[@]}" 2>>"$work/curl.log"
  seq 128 | xargs -I {} cmp "$work/value" "$work/reply{}"
}

say "the image's version and licenses"
for program in kvnode kvctl; do prints 'version [0-9.]+ \(' podman run --rm cambium $program --version; done
podman run --rm cambium cat /usr/share/doc/cambium/LICENSE | cmp - LICENSE
prints '^======== go.etcd.io/etcd/server' podman run --rm cambium cat /usr/share/doc/cambium/THIRD-PARTY-LICENSES.txt

export DOCKER_HOST=unix:///run/podman.sock CAMBIUM_ENDPOINT
podman system service --time 0 $DOCKER_HOST 2>"$work/podman.log" &
within 30 test -S /run/podman.sock
# Compose needs BuildKit to build, so its services get the image from above.
[ "$(compose config --format json | jq -r '[.services[].build | .context + "/" + .dockerfile] | unique[]')" = "$repo/deploy/Dockerfile" ]
podman tag cambium "$library"/cambium-n{1,2,3}
# podman relies on systemd to trigger health checks.
while sleep 3; do podman ps --quiet | xargs -rn 1 podman healthcheck run || true; done &>/dev/null &
health_checks=$!

say "up, and a client outside the network"
up
compose exec -T n1 kvctl --endpoint n1:7800 put greeting hello
write_keys before

say "down and up"
stop
compose down
up
prints hello kvctl get greeting
write_keys after
verify_keys

say "large values under the file's memory limit"
send_large_values "${CAMBIUM_ENDPOINT%:*}:7801"
kill $health_checks
stop
compose down --volumes

say "a memory limit below the minimum"
single=(cambium kvnode start --name n1 --bootstrap-expect 1 --insecure)
refuses '512 ?MiB' podman run --rm --timeout 60 --memory 256m "${single[@]}"

say "the minimum memory limit, and published ports"
podman run --detach --name small --memory 512m --memory-swap 512m --publish 17800:7800 --publish 17801:7801 "${single[@]}" >/dev/null
# As with Docker on a laptop, the container's own address does not answer.
iptables --table raw --append OUTPUT --protocol tcp --dport 7800 --jump DROP
CAMBIUM_ENDPOINT=127.0.0.1:17800
within 60 curl -fsS 127.0.0.1:17801/readyz
rm "$work/keys"
write_keys small
send_large_values 127.0.0.1:17801
verify_keys
say "$(grep VmHWM "/proc/$(inspect '{{.State.Pid}}' small)/status" | xargs)"
