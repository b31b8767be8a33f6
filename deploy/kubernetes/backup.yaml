# Generated from deploy/helm/cambium. Do not edit.
# To regenerate: go test ./distrib/node/internal/testing/runbook -run Manifests -update
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: cambium-backups
  labels:
    app.kubernetes.io/name: cambium
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 100Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: cambium-backup
  labels:
    app.kubernetes.io/name: cambium
spec:
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A job that hangs must not block the next day's.
      activeDeadlineSeconds: 82800
      template:
        metadata:
          labels:
            app.kubernetes.io/name: cambium-kvctl
            app.kubernetes.io/component: backup
            cambium-client: "true"
        spec:
          restartPolicy: Never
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
              secret: {secretName: cambium-backup, defaultMode: 288} # 0440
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
              command:
                - sh
                - -ec
                - |
                  # Make room first. A failure, as before the first backup, must not prevent this one.
                  kvctl backup prune "$BACKUP_LOCATION" --keep "$BACKUP_KEEP" || true
                  kvctl backup create "$BACKUP_LOCATION"
                  kvctl backup prune "$BACKUP_LOCATION" --keep "$BACKUP_KEEP"
              resources:
                limits:
                  memory: 2Gi
                requests:
                  cpu: 250m
                  memory: 512Mi
