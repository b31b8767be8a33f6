{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- $metadata := include "cambium.metadata" (list . "") | fromYaml }}
  {{- mergeOverwrite $metadata (dict "labels" .Values.serviceMonitor.labels) | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ include "cambium.name" . }}
  # Only the headless service has this port, so Prometheus scrapes each pod once.
  endpoints:
    - port: metrics
      interval: {{ .Values.serviceMonitor.interval }}
      # The alerts in deploy/prometheus need one job per cluster, whose name starts with cambium.
      relabelings:
        - action: replace
          targetLabel: job
          replacement: cambium/{{ .Release.Namespace }}/{{ include "cambium.name" . }}
{{- end }}
