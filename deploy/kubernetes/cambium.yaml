# Generated from deploy/helm/cambium. Do not edit.
# To regenerate: go test ./distrib/node/internal/testing/runbook -run Manifests -update
---
apiVersion: v1
kind: Service
metadata:
  name: cambium
  labels:
    app.kubernetes.io/name: cambium
spec:
  # Clients and nodes connect to each pod by its own DNS name.
  clusterIP: None
  # Nodes must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: cambium
  ports:
    - {name: grpc, port: 7800}
    - {name: http, port: 7801}
    - {name: redis, port: 6379}
    - {name: metrics, port: 7805}
---
# Applications connect here, and reach only the ready pods.
apiVersion: v1
kind: Service
metadata:
  name: cambium-client
  labels:
    app.kubernetes.io/name: cambium
spec:
  selector:
    app.kubernetes.io/name: cambium
  ports:
    - {name: grpc, port: 7800}
    - {name: http, port: 7801}
    - {name: redis, port: 6379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: cambium
  labels:
    app.kubernetes.io/name: cambium
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: cambium
---
# These settings depend on the number of nodes. In the pod template, they would restart all nodes
# when one is added.
apiVersion: v1
kind: ConfigMap
metadata:
  name: cambium-join
  labels:
    app.kubernetes.io/name: cambium
data:
  CAMBIUM_JOIN: cambium-0.cambium:7800,cambium-1.cambium:7800,cambium-2.cambium:7800
  CAMBIUM_BOOTSTRAP_EXPECT: "3"
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: cambium
  labels:
    app.kubernetes.io/name: cambium
spec:
  serviceName: cambium
  replicas: 3
  # No node of a new cluster becomes ready until all have started.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: cambium
  template:
    metadata:
      labels:
        app.kubernetes.io/name: cambium
    spec:
      terminationGracePeriodSeconds: 30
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
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: cambium
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: cambium
      containers:
        - name: kvnode
          image: "cambium:latest"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          envFrom:
            - configMapRef: {name: cambium-join}
          env:
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: CAMBIUM_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # The zone is empty unless Kubernetes copies this label from the machine to the pod.
            - name: CAMBIUM_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - name: CAMBIUM_ADVERTISE
              value: $(CAMBIUM_NAME).cambium.$(POD_NAMESPACE).svc:7800
            - name: CAMBIUM_HTTP
              value: ":7801"
            - name: CAMBIUM_RESP
              value: ":6379"
            - name: CAMBIUM_RESP_ADVERTISE
              value: "cambium-client.$(POD_NAMESPACE).svc:6379"
            - name: CAMBIUM_TLS_CA
              value: /etc/cambium/ca.crt
            - name: CAMBIUM_TLS_CERT
              value: /etc/cambium/node-$(CAMBIUM_NAME).crt
            - name: CAMBIUM_TLS_KEY
              value: /etc/cambium/node-$(CAMBIUM_NAME).key
          ports:
            - {name: grpc, containerPort: 7800}
            - {name: http, containerPort: 7801}
            - {name: redis, containerPort: 6379}
            - {name: gossip-tcp, containerPort: 7802}
            - {name: gossip-udp, containerPort: 7802, protocol: UDP}
            - {name: etcd-client, containerPort: 7803}
            - {name: etcd-peer, containerPort: 7804}
            - {name: metrics, containerPort: 7805}
          # /livez answers before the node opens its store, so a long recovery needs no startup probe.
          livenessProbe:
            httpGet: {port: metrics, path: /livez}
            timeoutSeconds: 5
            failureThreshold: 6
          # A pod is ready once it has caught up, so that the next one may be stopped. The failure
          # of another pod does not make it unready.
          readinessProbe:
            httpGet: {port: metrics, path: "/readyz?scope=replica"}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: "1"
          volumeMounts:
            - {name: data, mountPath: /var/lib/cambium}
            - {name: tls, mountPath: /etc/cambium, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: cambium-tls, defaultMode: 288} # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 50Gi}
