# Generated from deploy/helm/cambium. Do not edit.
# To regenerate: go test ./distrib/node/internal/testing/runbook -run Manifests -update
---
# The environment of the backup job and the admin pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: cambium-kvctl
  labels:
    app.kubernetes.io/name: cambium
data:
  BACKUP_LOCATION: "/backups/cambium"
  BACKUP_KEEP: "7"
  # Unlike the client service, these names also work while no pod is ready.
  CAMBIUM_ENDPOINT: cambium-0.cambium:7800,cambium-1.cambium:7800,cambium-2.cambium:7800
  CAMBIUM_CA: /etc/cambium/ca.crt
  CAMBIUM_CERT: /etc/cambium/tls.crt
  CAMBIUM_KEY: /etc/cambium/tls.key
---
# An idle pod in which kvctl has the role admin and can read the backups.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: cambium-admin
  labels:
    app.kubernetes.io/name: cambium
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: cambium-kvctl
      app.kubernetes.io/component: admin
  template:
    metadata:
      labels:
        app.kubernetes.io/name: cambium-kvctl
        app.kubernetes.io/component: admin
        cambium-client: "true"
      annotations:
        checksum/environment: "d0b4731c88701f93b61dc9fccd5ddab12bfd3e954eab4438d39a81f13bfa6e3f"
    spec:
      # As process 1, sleep ignores SIGTERM.
      terminationGracePeriodSeconds: 1
      automountServiceAccountToken: false
      # Service links would add variables that start with CAMBIUM_.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7800
        runAsGroup: 7800
        fsGroup: 7800
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # The backup job and the admin pod share a volume, which only one machine can mount.
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: cambium-kvctl}
      volumes:
        - name: tls
          secret: {secretName: cambium-admin, defaultMode: 288} # 0440
        - name: backups
          persistentVolumeClaim: {claimName: cambium-backups}
      containers:
        - name: kvctl
          image: "cambium:latest"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          envFrom:
            - configMapRef: {name: cambium-kvctl}
            - secretRef: {name: cambium-s3, optional: true}
          volumeMounts:
            - {name: tls, mountPath: /etc/cambium, readOnly: true}
            - {name: backups, mountPath: /backups}
          command: [sleep, infinity]
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 2Gi}
