#!/usr/bin/env bash
# Follows the deployment guide on three hosts that each boot systemd in a container.
. deploy/test/lib.sh
. deploy/test/load.sh

guide=docs/operating/deploy.md
containers=()

boot() {
  (
    for group in /sys/fs/cgroup/{systemd,unified}/h$1; do
      mkdir -p "$group"
      echo $BASHPID >"$group/cgroup.procs"
    done
    exec systemd-nspawn --quiet --boot --directory "h$1/root" --machine "h$1" --register=no --keep-unit --console=pipe \
      --resolv-conf=off --link-journal=no --network-namespace-path "/run/netns/h$1" --bind "$work/h$1/disk:/var/lib/cambium"
  ) >>"h$1.log" 2>&1 &
  containers[$1]=$!
  within 120 on "$1" systemctl is-active basic.target
}

# on N COMMAND.. runs a command as root on host N.
on() { nsenter --all --target "$(pgrep -P "${containers[$1]}" -x systemd)" env -i -C /root PATH=/usr/local/bin:/usr/sbin:/usr/bin "${@:2}"; }
property() { on "$1" systemctl show kvnode --value --property "$2"; }

await_healthy() {
  local i
  for i in 1 2 3; do within 120 curl -fsS 10.0.0.$i:7805/readyz; done
  prints . kvctl doctor --wait 3m
  await_progress
}

# The sandbox is the guide's admin machine. These functions stand in for its programs.
sudo() { "$@"; }
scp() {
  local target=${!#} # 10.0.0.N:
  cp "${@:1:$#-1}" "h${target:7:1}/root/root"
}
crontab() { if [ "$1" = - ]; then cat >crontab; fi; }

cd "$work"
mkdir bin local-bin
mount --bind local-bin /usr/local/bin
cp "$repo"/{bin/kvnode,bin/kvctl,deploy/systemd/kvnode.service} bin
create_hosts
for i in 1 2 3; do
  mkdir -p h$i/{changes,overlay,root,disk}
  mount -t overlay -o "lowerdir=$tools/bookworm,upperdir=h$i/changes,workdir=h$i/overlay" none h$i/root
  printf '127.0.0.1 localhost\n127.0.1.1 h%d\n' $i >h$i/root/etc/hosts
  boot $i
done

say "the guide"
eval "$(documented $guide 'Create the certificates')" >/dev/null
zones=([1]=a b c)
for i in 1 2 3; do
  prints '^ok$' on $i bash -ec "$(documented $guide 'Configure the nodes' | sed "/^NAME=/c NAME=n$i IP=10.0.0.$i ZONE=${zones[i]}")"
  on $i bash -ec "$(documented $guide 'Run under systemd')"
  on $i systemctl --quiet enable --now kvnode # returns although the node's peers are missing
done
for section in 'Start the cluster' 'Back up the cluster'; do
  for block in 1 2; do eval "$(documented $guide "$section" $block)" &>>guide.log; done
done
[ -z "$(on 1 systemd-analyze verify kvnode.service 2>&1)" ] # an unknown directive is only a warning
# A script runs in a child process, which the unit's sandbox must allow.
prints '^42$' redis-cli -h 10.0.0.1 --tls --cacert certs/ca.crt -a "$(cat app.token)" eval 'return 42' 0
write_keys before
start_load ./checkedload n1=10.0.0.1:7800,n2=10.0.0.2:7800,n3=10.0.0.3:7800

for signal in SEGV ABRT KILL HUP; do
  say "SIG$signal"
  restarts=$(property 3 NRestarts)
  on 3 systemctl kill --signal $signal kvnode
  within 60 prints "^$((restarts + 1))\$" property 3 NRestarts
  await_healthy
done

say "a misspelled setting"
echo 'memroy: 1GiB' >>h1/root/etc/cambium/kvnode.yaml
refuses 'kvnode.service failed' on 1 systemctl restart kvnode
within 30 prints memroy on 1 journalctl --unit kvnode
await_progress
prints '^failed$' property 1 ActiveState # systemd does not retry

say "the example configuration"
cp "$repo/deploy/systemd/kvnode.yaml" h1/root/etc/cambium
on 1 systemctl restart kvnode
await_healthy

say "a reboot, after which the host gets its address late"
kill "${containers[2]}"
wait "${containers[2]}"
ip -n h2 address flush dev eth0
boot 2
within 120 prints '^([6-9]|..+)$' property 2 NRestarts # by default, systemd gives up after five
ip -n h2 address add 10.0.0.2/24 dev eth0
await_healthy
verify_loads
verify_keys
