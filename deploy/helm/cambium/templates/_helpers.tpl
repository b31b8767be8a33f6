{{/* The prefix of all objects. With the suffix -backup, it fits a CronJob's 52 characters. */}}
{{- define "cambium.name" -}}
{{- $name := printf "%s-%s" .Release.Name .Chart.Name | lower | replace "." "-" | replace "_" "-" -}}
{{- if and (eq .Chart.Name "cambium") (contains "cambium" .Release.Name) -}}
{{- $name = trimSuffix "-cambium" $name -}}
{{- end -}}
{{- if gt (len $name) 45 -}}
{{- $name = printf "%s-%s" (trunc 36 $name | trimSuffix "-") (sha256sum $name | trunc 8) -}}
{{- end -}}
{{- $name = .Values.fullnameOverride | default $name -}}
{{- if not (regexMatch "^[a-z]" $name) -}}
{{- fail (printf "the name %s does not start with a letter: set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* The labels besides app.kubernetes.io/name, which is unique and selects the pods. */}}
{{- define "cambium.labels" -}}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
{{- end -}}

{{/* The metadata of an object. It takes a list of the context and the suffix of its name. */}}
{{- define "cambium.metadata" -}}
{{- $root := first . -}}
{{- $name := include "cambium.name" $root -}}
name: {{ $name }}{{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  app.kubernetes.io/name: {{ $name }}
  {{- include "cambium.labels" $root | nindent 2 }}
{{- end -}}

{{/* The gRPC addresses of the first pods. It takes a list of the context and their number. */}}
{{- define "cambium.addresses" -}}
{{- $name := include "cambium.name" (first .) -}}
{{- range $i := until (int (last .)) }}{{ if $i }},{{ end }}{{ $name }}-{{ $i }}.{{ $name }}:7800{{ end -}}
{{- end -}}

{{/* The hosts in a node's certificate. It takes a list of the context and the pod's name. */}}
{{- define "cambium.hosts" -}}
{{- $root := first . -}}
{{- $name := include "cambium.name" $root -}}
{{- $suffix := printf "%s.svc" $root.Release.Namespace -}}
{{- $hosts := list "localhost" -}}
{{- range $host := list (printf "%s.%s" (last .) $name) (printf "%s-client" $name) -}}
{{- $hosts = concat $hosts (list $host (printf "%s.%s" $host $suffix) (printf "%s.%s.%s" $host $suffix $root.Values.clusterDomain)) -}}
{{- end -}}
{{- with $root.Values.redis.advertise -}}
{{- $hosts = append $hosts (regexReplaceAll ":[0-9]+$" . "" | trimAll "[]" | replace "$(CAMBIUM_NAME)" (last $) | replace "$(POD_NAMESPACE)" $root.Release.Namespace) -}}
{{- end -}}
{{- $hosts | uniq | join "," -}}
{{- end -}}

{{/* The ports that clients use, as a list for a service. */}}
{{- define "cambium.clientPorts" -}}
- {name: grpc, port: 7800}
{{- if .Values.http.enabled }}
- {name: http, port: {{ .Values.http.port }}}
{{- end }}
{{- if .Values.redis.enabled }}
- {name: redis, port: {{ .Values.redis.port }}}
{{- end }}
{{- end -}}

{{/* The fields that all pods have. */}}
{{- define "cambium.pod" -}}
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
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- with get $.Values $field }}
{{ $field }}:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The fields that all containers have. */}}
{{- define "cambium.container" -}}
{{- $tag := .Values.image.tag -}}
image: "{{ .Values.image.repository }}:{{ kindIs "string" $tag | ternary $tag (int64 $tag) }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{/* The specification of a volume claim. The argument has a size and a className. */}}
{{- define "cambium.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: {storage: {{ .size }}}
{{- end -}}

{{/* Not empty if backups go to a volume. */}}
{{- define "cambium.hasBackupVolume" -}}
{{- if and .Values.backup.enabled (hasPrefix "/" .Values.backup.location) }}true{{ end -}}
{{- end -}}

{{/* The secret of a client. It takes a list of the context and "admin" or "backup". */}}
{{- define "cambium.clientSecret" -}}
{{- get (first .).Values.tls (printf "%sSecret" (last .)) | default (printf "%s-%s" (include "cambium.name" (first .)) (last .)) -}}
{{- end -}}

{{- define "cambium.nodeSecret" -}}
{{- .Values.tls.nodeSecret | default (printf "%s-tls" (include "cambium.name" .)) -}}
{{- end -}}

{{/* The environment of the backup job and the admin pod. */}}
{{- define "cambium.kvctlEnvironment" -}}
BACKUP_LOCATION: {{ quote .Values.backup.location }}
BACKUP_KEEP: {{ .Values.backup.keep | int | quote }}
# Unlike the client service, these names also work while no pod is ready.
CAMBIUM_ENDPOINT: {{ include "cambium.addresses" (list . (min 3 .Values.nodes)) }}
CAMBIUM_CA: /etc/cambium/ca.crt
CAMBIUM_CERT: /etc/cambium/tls.crt
CAMBIUM_KEY: /etc/cambium/tls.key
{{- if .Values.backup.encryptionSecret }}
CAMBIUM_ENCRYPTION_KEY: /etc/cambium-backup/backup.key
{{- end }}
{{- end -}}

{{/*
The fields that the backup job and the admin pod share. They end with the container, to which the
caller adds its command and resources. It takes a list of the context and "admin" or "backup".
*/}}
{{- define "cambium.kvctlPod" -}}
{{- $root := first . -}}
{{- $name := include "cambium.name" $root -}}
{{- $backup := $root.Values.backup -}}
{{- $hasVolume := include "cambium.hasBackupVolume" $root -}}
{{ include "cambium.pod" $root }}
{{- if $hasVolume }}
# The backup job and the admin pod share a volume, which only one machine can mount.
affinity:
  podAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels: {app.kubernetes.io/name: {{ $name }}-kvctl}
{{- end }}
volumes:
  - name: tls
    secret: {secretName: {{ include "cambium.clientSecret" . }}, defaultMode: 288} # 0440
  {{- if $hasVolume }}
  - name: backups
    persistentVolumeClaim: {claimName: {{ $name }}-backups}
  {{- end }}
  {{- with $backup.encryptionSecret }}
  - name: encryption
    secret: {secretName: {{ . }}, defaultMode: 288} # 0440
  {{- end }}
containers:
  - name: kvctl
    {{- include "cambium.container" $root | nindent 4 }}
    envFrom:
      - configMapRef: {name: {{ $name }}-kvctl}
      - secretRef: {name: {{ $backup.s3Secret | default (printf "%s-s3" $name) }}, optional: {{ empty $backup.s3Secret }}}
    volumeMounts:
      - {name: tls, mountPath: /etc/cambium, readOnly: true}
      {{- if $hasVolume }}
      - {name: backups, mountPath: /backups}
      {{- end }}
      {{- if $backup.encryptionSecret }}
      - {name: encryption, mountPath: /etc/cambium-backup, readOnly: true}
      {{- end }}
{{- end -}}
