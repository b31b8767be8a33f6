# A daily backup. kustomization.yaml sets its location and the number of backups to keep.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: cambium-backups
  labels:
    app.kubernetes.io/name: cambium-kvctl
spec:
  accessModes: [ReadWriteOnce]
  resources:
    # Up to BACKUP_KEEP + 1 full backups, because the oldest goes only once the new one is complete.
    requests: {storage: 100Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: cambium-backup
  labels:
    app.kubernetes.io/name: cambium-kvctl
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
          containers:
            - name: kvctl
              image: cambium
              imagePullPolicy: IfNotPresent
              command:
                - sh
                - -ec
                - |
                  # Make room first. A failure, as before the first backup, must not prevent this one.
                  kvctl backup prune "$BACKUP_LOCATION" --keep "$BACKUP_KEEP" || true
                  kvctl backup create "$BACKUP_LOCATION"
                  kvctl backup prune "$BACKUP_LOCATION" --keep "$BACKUP_KEEP"
              envFrom:
                - configMapRef: {name: cambium-kvctl}
                - secretRef: {name: cambium-s3, optional: true}
              resources:
                requests: {cpu: 250m, memory: 512Mi}
                limits: {memory: 2Gi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: tls, mountPath: /etc/cambium, readOnly: true}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: cambium-backups}
            - name: tls
              secret: {secretName: cambium-backup, defaultMode: 288} # 0440
