# Generated from deploy/helm/cambium. Do not edit.
# To regenerate: go test ./distrib/node/internal/testing/runbook -run Manifests -update
---
# Limits the connections to the nodes. It has no effect unless the network plugin enforces policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: cambium
  labels:
    app.kubernetes.io/name: cambium
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: cambium}
  policyTypes: [Ingress]
  ingress:
    # Only nodes reach gossip and etcd.
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: cambium}
    # Clients are the labeled pods of this namespace, and all pods of a labeled namespace.
    - from:
        - podSelector:
            matchLabels: {cambium-client: "true"}
        - namespaceSelector:
            matchLabels: {cambium-client: "true"}
      ports:
        - port: 7800
        - port: 7801
        - port: 6379
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: "monitoring"}
      ports: [{port: 7805}]
