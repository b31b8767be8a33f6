{{- $name := include "cambium.name" . -}}
{{- $certManager := .Values.tls.certManager -}}
{{- if and .Values.redis.enabled .Values.http.enabled (eq (int .Values.redis.port) (int .Values.http.port)) -}}
{{- fail "redis.port and http.port are the same: use two different ports" -}}
{{- end -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- if gt (sub .spec.replicas $.Values.nodes) 1 -}}
{{- fail (printf "nodes is %d, but the cluster has %d: pass --reset-then-reuse-values, or remove one node at a time" (int $.Values.nodes) (int .spec.replicas)) -}}
{{- end -}}
{{- end -}}
# These settings depend on the number of nodes. In the pod template, they would restart all nodes
# when one is added.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "cambium.metadata" (list . "-join") | nindent 2 }}
data:
  CAMBIUM_JOIN: {{ include "cambium.addresses" (list . .Values.nodes) }}
  CAMBIUM_BOOTSTRAP_EXPECT: {{ .Values.nodes | int | quote }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "cambium.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "cambium.metadata" (list . "") | nindent 2 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.nodes }}
  # No node of a new cluster becomes ready until all have started.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: {{ $name }}
    spec:
      terminationGracePeriodSeconds: 30
      {{- include "cambium.pod" . | nindent 6 }}
      {{- if or .Values.oneNodePerMachine .Values.zones.names }}
      affinity:
        {{- if .Values.oneNodePerMachine }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: {{ $name }}
        {{- end }}
        {{- with .Values.zones.names }}
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - {key: topology.kubernetes.io/zone, operator: In, values: {{ toJson . }}}
        {{- end }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.zones.required | ternary "DoNotSchedule" "ScheduleAnyway" }}
          {{- if and .Values.zones.required .Values.zones.names }}
          minDomains: {{ len .Values.zones.names }}
          {{- end }}
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: {{ $name }}
      containers:
        - name: kvnode
          {{- include "cambium.container" . | nindent 10 }}
          envFrom:
            - configMapRef: {name: {{ $name }}-join}
          env:
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: CAMBIUM_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # The zone is empty unless Kubernetes copies this label from the machine to the pod.
            - name: CAMBIUM_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - name: CAMBIUM_ADVERTISE
              value: $(CAMBIUM_NAME).{{ $name }}.$(POD_NAMESPACE).svc:7800
            - name: CAMBIUM_HTTP
              value: "{{ if .Values.http.enabled }}:{{ .Values.http.port }}{{ end }}"
            {{- if .Values.redis.enabled }}
            - name: CAMBIUM_RESP
              value: ":{{ .Values.redis.port }}"
            - name: CAMBIUM_RESP_ADVERTISE
              value: {{ .Values.redis.advertise | default (printf "%s-client.$(POD_NAMESPACE).svc:%d" $name (int .Values.redis.port)) | quote }}
            {{- end }}
            - name: CAMBIUM_TLS_CA
              value: /etc/cambium/ca.crt
            - name: CAMBIUM_TLS_CERT
              value: /etc/cambium/node-$(CAMBIUM_NAME).crt
            - name: CAMBIUM_TLS_KEY
              value: /etc/cambium/node-$(CAMBIUM_NAME).key
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            {{- include "cambium.clientPorts" . | replace "port:" "containerPort:" | nindent 12 }}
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
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/cambium}
            - {name: tls, mountPath: /etc/cambium, readOnly: true}
      volumes:
        - name: tls
          {{- if $certManager.enabled }}
          projected:
            defaultMode: 288 # 0440
            sources:
              {{- if $certManager.caConfigMap }}
              - configMap: {name: {{ $certManager.caConfigMap }}, items: [{key: ca.crt, path: ca.crt}]}
              {{- else }}
              - secret: {name: {{ $name }}-0-tls, items: [{key: ca.crt, path: ca.crt}]}
              {{- end }}
              {{- range $i := until (int .Values.nodes) }}
              - secret:
                  name: {{ $name }}-{{ $i }}-tls
                  items:
                    - {key: tls.crt, path: node-{{ $name }}-{{ $i }}.crt}
                    - {key: tls.key, path: node-{{ $name }}-{{ $i }}.key}
              {{- end }}
          {{- else }}
          secret: {secretName: {{ include "cambium.nodeSecret" . }}, defaultMode: 288} # 0440
          {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "cambium.claim" .Values.storage | nindent 8 }}
