{{- $name := include "cambium.name" . -}}
{{- if include "cambium.hasBackupVolume" . -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "cambium.metadata" (list . "-backups") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "cambium.claim" .Values.backup.storage | nindent 2 }}
---
{{ end -}}
{{- if .Values.backup.enabled -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "cambium.metadata" (list . "-backup") | nindent 2 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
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
            app.kubernetes.io/name: {{ $name }}-kvctl
            app.kubernetes.io/component: backup
            cambium-client: "true"
        spec:
          restartPolicy: Never
          {{- include "cambium.kvctlPod" (list . "backup") | nindent 10 }}
              command:
                - sh
                - -ec
                - |
                  # Make room first. A failure, as before the first backup, must not prevent this one.
                  kvctl backup prune "$BACKUP_LOCATION" --keep "$BACKUP_KEEP" || true
                  kvctl backup create "$BACKUP_LOCATION"
                  kvctl backup prune "$BACKUP_LOCATION" --keep "$BACKUP_KEEP"
              resources:
                {{- toYaml .Values.backup.resources | nindent 16 }}
{{- end }}
