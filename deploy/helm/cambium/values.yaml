# deploy/README.md shows how to install this chart. NAME below is the prefix of all objects. It is
# the release's name, followed by -cambium unless it contains that word. For a subchart with an
# alias, the alias always follows.

# Replaces NAME. Changing NAME creates a new, empty cluster.
fullnameOverride: ""

# The image that you built from deploy/Dockerfile.
image:
  repository: cambium
  tag: latest
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The number of nodes. The chart's notes say how to change it after the installation.
nodes: 3

# Set this to false only for development, where one failure may then stop several nodes.
oneNodePerMachine: true
nodeSelector: {}
tolerations: []

# A node takes its zone from its pod's label topology.kubernetes.io/zone, on its first start.
# Kubernetes sets that label from version 1.35. Check the zones with kvctl cluster ring.
# If a pod with a new volume must move to another zone, remove the node and let it join again.
zones:
  # The zones in which nodes may run. An empty list allows all.
  names: []
  # If true, a pod stays pending until it can keep the nodes spread evenly over the zones.
  required: false

# The volume of each node. An upgrade cannot change these values. To grow the volumes, edit their
# claims, run kubectl delete statefulset NAME --cascade=orphan, and upgrade with the new size.
storage:
  size: 50Gi
  # An empty name selects the default storage class.
  className: ""

# A node derives its memory settings from the limit, which must be at least 512Mi. Kubernetes also
# uses the limit as the request.
resources:
  requests: {cpu: "1"}
  limits: {memory: 2Gi}

# Further settings of the nodes, such as {name: CAMBIUM_RESP_ALLOW_FLUSH, value: "true"}.
extraEnv: []

tls:
  # The secret with ca.crt, and with node-POD.crt and node-POD.key for each pod. The default is
  # NAME-tls. Every node can read the keys of all nodes, so replace the CA if one is compromised.
  nodeSecret: ""
  # The secrets with ca.crt, tls.crt and tls.key for the admin pod and the backup job. Both need the
  # role admin. The defaults are NAME-admin and NAME-backup.
  adminSecret: ""
  backupSecret: ""
  certManager:
    # If true, cert-manager issues and renews all certificates.
    enabled: false
    # An issuer that allows URIs, such as {kind: ClusterIssuer, name: vault}. Without one, the chart
    # creates a CA in the secret NAME-ca.
    issuerRef: {}
    # A config map whose ca.crt replaces the issuer's on the nodes. It can add a CA for tokens.
    caConfigMap: ""

# The domain of the Kubernetes cluster, for the hosts in certificates.
clusterDomain: cluster.local

redis:
  enabled: true
  port: 6379
  # The host:port that clients in Sentinel mode receive. The default is the service NAME-client.
  # $(CAMBIUM_NAME) stands for the pod's name. If the address differs between pods, clients must
  # list the pods as their Sentinels, and not the service.
  advertise: ""

# The HTTP API and the console.
http:
  enabled: true
  port: 7801

# The policy admits a client only if its namespace has the label cambium-client=true, or if it has
# that label itself and runs in the nodes' namespace.
networkPolicy:
  enabled: true
  # The pods of this namespace may scrape the metrics.
  monitoringNamespace: monitoring

# A ServiceMonitor needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  # The labels by which your Prometheus selects its ServiceMonitors.
  labels: {}

backup:
  enabled: true
  # In cron syntax and UTC.
  schedule: "0 3 * * *"
  keep: 7
  # A directory in /backups, which is the volume NAME-backups, or s3://BUCKET/PREFIX. Only the
  # latter outlives the Kubernetes cluster.
  location: /backups/cambium
  # The volume needs room for keep + 1 full backups. helm uninstall does not delete it.
  storage:
    size: 100Gi
    className: ""
  # An optional secret with the AWS_ variables. The default is NAME-s3.
  s3Secret: ""
  # A secret whose backup.key encrypts the backups. The location must hold no unencrypted backups.
  encryptionSecret: ""
  resources:
    requests: {cpu: 250m, memory: 512Mi}
    limits: {memory: 2Gi}
