#!/usr/bin/env bash
# Usage: kubelet.sh N PAUSE-IMAGE
# Runs host N of the step kubernetes, in a sandbox of its own. Its pods are in 10.1.N.0/24.
. deploy/test/lib.sh

ip route add default via 10.0.0.254
for peer in 1 2 3; do [ $peer = "$1" ] || ip route add 10.1.$peer.0/24 via 10.0.0.$peer; done
# The kubelet insists on writing these settings of the whole machine, so it gets copies.
for setting in /proc/sys/{vm/{overcommit_memory,panic_on_oom},kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}}; do
  cat $setting >/run/${setting##*/}
  mount --bind /run/${setting##*/} $setting
done

mkdir -p /run/cni /var/lib/volumes/{50,100}
cat >/run/cni/pods.conf <<END
{"cniVersion": "0.4.0", "name": "pods", "type": "bridge", "isDefaultGateway": true, "hairpinMode": true,
 "ipam": {"type": "host-local", "subnet": "10.1.$1.0/24"}}
END
cat >/run/containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$2"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "/run/cni"}
END
cat >/run/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.0.0.254]
clusterDomain: cluster.local
evictionHard: {nodefs.available: 0%, imagefs.available: 0%}
failSwapOn: false
imageGCHighThresholdPercent: 100
maxOpenFiles: $(ulimit -Hn)
oomScoreAdj: 0
volumePluginDir: /run/plugins
END

containerd --config /run/containerd.toml &
within 60 ctr version
ctr --namespace k8s.io images import "$work/images.tar"
kube-proxy --kubeconfig "$KUBECONFIG" --conntrack-max-per-core 0 --oom-score-adj 0 &
kubelet --kubeconfig "$KUBECONFIG" --config /run/kubelet.yaml --node-ip "10.0.0.$1" --node-labels "topology.kubernetes.io/zone=z$1"
