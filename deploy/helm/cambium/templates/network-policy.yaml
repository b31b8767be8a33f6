{{- $name := include "cambium.name" . -}}
{{- if .Values.networkPolicy.enabled -}}
# Limits the connections to the nodes. It has no effect unless the network plugin enforces policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "cambium.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: {{ $name }}}
  policyTypes: [Ingress]
  ingress:
    # Only nodes reach gossip and etcd.
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: {{ $name }}}
    # Clients are the labeled pods of this namespace, and all pods of a labeled namespace.
    - from:
        - podSelector:
            matchLabels: {cambium-client: "true"}
        - namespaceSelector:
            matchLabels: {cambium-client: "true"}
      ports:
        {{- range include "cambium.clientPorts" . | fromYamlArray }}
        - port: {{ .port }}
        {{- end }}
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: {{ quote .Values.networkPolicy.monitoringNamespace }}}
      ports: [{port: 7805}]
{{- end }}
