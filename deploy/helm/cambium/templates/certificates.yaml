{{- $name := include "cambium.name" . -}}
{{- if .Values.tls.certManager.enabled -}}
{{- $issuer := .Values.tls.certManager.issuerRef | default (dict "name" $name) -}}
{{- if not .Values.tls.certManager.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "cambium.metadata" (list . "-root") | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "cambium.metadata" (list . "-ca") | nindent 2 }}
spec:
  secretName: {{ $name }}-ca
  issuerRef: {name: {{ $name }}-root}
  isCA: true
  commonName: {{ $name }} CA
  duration: 87600h
  # A new key would invalidate all certificates and tokens.
  privateKey: {algorithm: ECDSA, encoding: PKCS8, rotationPolicy: Never}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "cambium.metadata" (list . "") | nindent 2 }}
spec:
  ca: {secretName: {{ $name }}-ca}
{{- end }}
{{- range $i := until (int .Values.nodes) }}
{{- $pod := printf "%s-%d" $name $i }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "cambium.metadata" (list $ (printf "-%d" $i)) | nindent 2 }}
spec:
  secretName: {{ $pod }}-tls
  issuerRef: {{ toJson $issuer }}
  commonName: {{ $pod }}
  privateKey: {algorithm: ECDSA}
  usages: [digital signature, server auth, client auth]
  uris: ["cambium://node/{{ $pod }}"]
  {{- $names := list "node.cambium.internal" }}
  {{- range include "cambium.hosts" (list $ $pod) | splitList "," }}
  {{- if regexMatch "^[0-9.]+$|:" . }}
  ipAddresses: [{{ quote . }}]
  {{- else }}
  {{- $names = append $names . }}
  {{- end }}
  {{- end }}
  dnsNames: {{ toJson $names }}
{{- end }}
{{- range $client := list "admin" "backup" }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "cambium.metadata" (list $ (printf "-%s" $client)) | nindent 2 }}
spec:
  secretName: {{ include "cambium.clientSecret" (list $ $client) }}
  issuerRef: {{ toJson $issuer }}
  commonName: {{ $client }}
  privateKey: {algorithm: ECDSA}
  usages: [digital signature, client auth]
  uris: ["cambium://client/{{ $client }}?role=admin"]
{{- end }}
{{- end }}
