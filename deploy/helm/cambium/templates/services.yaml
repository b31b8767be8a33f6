{{- $name := include "cambium.name" . -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "cambium.metadata" (list . "") | nindent 2 }}
spec:
  # Clients and nodes connect to each pod by its own DNS name.
  clusterIP: None
  # Nodes must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: {{ $name }}
  ports:
    {{- include "cambium.clientPorts" . | nindent 4 }}
    - {name: metrics, port: 7805}
---
# Applications connect here, and reach only the ready pods.
apiVersion: v1
kind: Service
metadata:
  {{- include "cambium.metadata" (list . "-client") | nindent 2 }}
spec:
  selector:
    app.kubernetes.io/name: {{ $name }}
  ports:
    {{- include "cambium.clientPorts" . | nindent 4 }}
