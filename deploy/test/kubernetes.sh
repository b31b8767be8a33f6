#!/usr/bin/env bash
# Follows deploy/README.md on a real control plane with three kubelets.
. deploy/test/lib.sh
. deploy/test/load.sh
. deploy/test/image.sh

export KUBECONFIG=$work/kubeconfig KUBECACHEDIR=$work/kubecache HELM_{CACHE,CONFIG,DATA}_HOME=$work/helm
api=https://10.0.0.254:6443

start_control_plane() {
  openssl genrsa -out accounts.key 2048
  echo secret,admin,admin,system:masters >tokens
  kubectl config set-cluster test --server $api --insecure-skip-tls-verify
  kubectl config set-credentials admin --token secret
  kubectl config set-context test --cluster test --user admin
  kubectl config use-context test
  etcd --data-dir /run/etcd 2>etcd.log &
  kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.0.0.254 --cert-dir . --token-auth-file tokens \
    --service-account-issuer test --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
    --service-cluster-ip-range 10.96.0.0/24 --kubelet-preferred-address-types InternalIP 2>apiserver.log &
  within 180 kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
  local common=(--kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0)
  kube-controller-manager "${common[@]}" --flex-volume-plugin-dir /run/plugins 2>controllers.log &
  kube-scheduler "${common[@]}" 2>scheduler.log &
}

start_kubelets() {
  podman save --quiet --multi-image-archive --output images.tar cambium "$base_image"
  for i in 1 2 3; do
    ip route add 10.1.$i.0/24 via 10.0.0.$i
    HOST=h$i env -C "$repo" deploy/test/sandbox "$work/h$i" deploy/test/kubelet.sh $i "$base_image" &>h$i.log &
  done
  within 300 kubectl wait --for condition=Ready node/h{1,2,3}
  # The sandbox reaches services as a pod does.
  kube-proxy --kubeconfig "$KUBECONFIG" --conntrack-max-per-core 0 --oom-score-adj 0 --hostname-override h1 2>proxy.log &
  ip route add 10.96.0.0/24 dev lan
}

# serve_dns stands in for CoreDNS. The records are stale while the file dns-frozen exists.
serve_dns() {
  local get=(curl -fsk --oauth2-bearer secret) objects=$api/api/v1/namespaces/default domain=default.svc.cluster.local
  echo "search $domain svc.cluster.local cluster.local" >>/etc/resolv.conf
  dnsmasq --keep-in-foreground --user=root --no-resolv --no-hosts --addn-hosts="$work/records" --local=/#/ &
  while sleep 2; do
    [ ! -e dns-frozen ] || continue
    "${get[@]}" $objects/{endpoints/cambium,services/cambium-client} | jq -r --arg domain $domain '
      (.subsets[]?.addresses[]? | "\(.ip) \(.hostname).cambium.\($domain)"),
      (.spec.clusterIP // empty | "\(.) cambium-client.\($domain)")' >records.new || continue
    mv records.new records
    kill -HUP $!
  done
}

# volumes prints a default storage class, with local volumes in the sizes that the manifests claim.
volumes() {
  cat <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
  for volume in h{1,2,3}-{50,100}; do
    cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $volume}
spec:
  storageClassName: local
  accessModes: [ReadWriteOnce]
  capacity: {storage: ${volume#*-}Gi}
  local: {path: /var/lib/volumes/${volume#*-}}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [${volume%-*}]}]}]}
END
  done
}

upgrade() { helm upgrade cambium deploy/helm/cambium --reset-then-reuse-values --set "$1" >>kubernetes.log; }

admin() { kubectl exec deploy/cambium-admin -- "$@"; }

await_healthy() {
  prints . kubectl rollout status statefulset/cambium --timeout 5m
  within 300 kubectl wait --for condition=Ready pod/cambium-{0,1,2}
  prints . admin kvctl doctor --wait 3m
  prints '^0 0 0$' kubectl get pod cambium-{0,1,2} --output 'jsonpath={..restartCount}'
  await_progress
}

# back_up NAME runs the backup job, which then keeps two backups.
back_up() {
  kubectl create job "$1" --from cronjob/cambium-backup --dry-run=client --output yaml |
    kubectl set env --local --filename - --output yaml BACKUP_KEEP=2 | kubectl create --filename -
  kubectl wait --for condition=Complete "job/$1" --timeout 3m
}

say "starting Kubernetes"
cd "$work"
create_hosts
{
  start_control_plane
  start_kubelets
  volumes | kubectl apply --filename -
} >kubernetes.log
serve_dns &

say installation
ln -s "$repo/deploy" deploy
kubectl apply --dry-run=server --kustomize deploy/kubernetes >>kubernetes.log
eval "$(documented deploy/README.md Kubernetes)" >>kubernetes.log
prints . kubectl rollout status deployment/cambium-admin --timeout 5m
await_healthy
kubectl logs cambium-0 >cambium-0.log
if grep 'private key' cambium-0.log; then fail "a pod warns about the mode that the manifest sets"; fi

say "the client service, and a forwarded port"
service=cambium-client.default.svc
token=$(kvctl cert create-token app --ca-dir certs)
export CAMBIUM_ENDPOINT=$service:7800 CAMBIUM_CA=certs/ca.crt CAMBIUM_CERT=certs/client-admin.crt CAMBIUM_KEY=certs/client-admin.key
within 60 prints '^OK$' redis-cli --tls --cacert certs/ca.crt -h $service -a "$token" set greeting hello
prints '^hello$' curl -fsS --cacert certs/ca.crt --oauth2-bearer "$token" https://$service:7801/v1/kv/greeting
prints "^$service$" redis-cli --tls --cacert certs/ca.crt -h $service -a "$token" sentinel get-master-addr-by-name cambium
write_keys before
kubectl port-forward cambium-0 17800:7800 &>port-forward.log &
within 30 grep Forwarding port-forward.log
iptables --append OUTPUT --destination 10.1.0.0/16 --jump DROP
CAMBIUM_ENDPOINT=localhost:17800 verify_keys
iptables --delete OUTPUT --destination 10.1.0.0/16 --jump DROP

say "the backup job"
for job in first second third; do back_up $job >>kubernetes.log; done
eval "$(documented deploy/README.md Kubernetes 2)" &>backups.log
prints '^2$' grep -c '  ok  ' backups.log
prints . admin kvctl backup restore /backups/cambium --into restored
CAMBIUM_NAMESPACE=restored verify_keys

say "an upgrade of the chart under load"
start_load ./checkedload "$(for pod in cambium-{0,1,2}; do echo $pod=$pod.cambium.default.svc:7800; done | paste -sd ,)"
kubectl cordon h{1,2,3} >>kubernetes.log # keeps the first pod down until the load has made progress
age-keygen --output backup.key 2>>kubernetes.log
kubectl create secret generic backup-key --from-file backup.key >>kubernetes.log
upgrade oneNodePerMachine=false,resources.requests.cpu=500m,backup.encryptionSecret=backup-key,backup.location=/backups/encrypted
within 120 prints Pending kubectl get pod cambium-2
await_progress
kubectl uncordon h{1,2,3} >>kubernetes.log
await_healthy
back_up encrypted >>kubernetes.log
prints '  ok  ' admin kvctl backup verify /backups/encrypted
refuses 'no key was given' admin env --unset CAMBIUM_ENCRYPTION_KEY kvctl backup verify /backups/encrypted

say "deletion of all pods, whose names lead to their old addresses for 30 seconds"
touch dns-frozen
kubectl delete pod cambium-{0,1,2} >>kubernetes.log
sleep 30
rm dns-frozen
await_healthy
verify_loads
verify_keys

say "a fourth node, as the chart's notes describe"
mapfile -t notes < <(helm get notes cambium | sed -n '/^ADD A NODE/,/^REMOVE/s/^    //p')
revision=$(kubectl get statefulset cambium --output 'jsonpath={.status.updateRevision}')
for command in "${notes[@]:0:2}" "upgrade nodes=4" "${notes[@]:2}"; do eval "$command" &>>kubernetes.log; done
prints "^$revision$" kubectl get statefulset cambium --output 'jsonpath={.status.updateRevision}'
prints '^4$' jq '.members | length' <(kvctl cluster ring --output json)
prints . admin kvctl doctor --wait 3m
verify_keys
refuses "remove one node at a time" helm upgrade cambium deploy/helm/cambium --reset-then-reuse-values --set nodes=2
