{{- $name := include "cambium.name" . -}}
# The environment of the backup job and the admin pod.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "cambium.metadata" (list . "-kvctl") | nindent 2 }}
data:
  {{- include "cambium.kvctlEnvironment" . | nindent 2 }}
---
# An idle pod in which kvctl has the role admin and can read the backups.
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "cambium.metadata" (list . "-admin") | nindent 2 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}-kvctl
      app.kubernetes.io/component: admin
  template:
    metadata:
      labels:
        app.kubernetes.io/name: {{ $name }}-kvctl
        app.kubernetes.io/component: admin
        cambium-client: "true"
      annotations:
        checksum/environment: {{ include "cambium.kvctlEnvironment" . | sha256sum | quote }}
    spec:
      # As process 1, sleep ignores SIGTERM.
      terminationGracePeriodSeconds: 1
      {{- include "cambium.kvctlPod" (list . "admin") | nindent 6 }}
          command: [sleep, infinity]
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 2Gi}
