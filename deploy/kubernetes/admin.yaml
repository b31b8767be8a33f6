# An idle pod in which kvctl has the role admin and can read the backups:
#
#   kubectl exec deploy/cambium-admin -- kvctl doctor
apiVersion: apps/v1
kind: Deployment
metadata:
  name: cambium-admin
  labels:
    app.kubernetes.io/name: cambium-kvctl
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: cambium-kvctl
      app.kubernetes.io/component: admin
  template:
    metadata:
      labels:
        app.kubernetes.io/name: cambium-kvctl
        app.kubernetes.io/component: admin
        cambium-client: "true"
    spec:
      # As process 1, sleep ignores SIGTERM.
      terminationGracePeriodSeconds: 1
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7800
        runAsGroup: 7800
        fsGroup: 7800
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # The backup job and the admin pod share a volume, which only one machine can mount.
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: cambium-kvctl}
      containers:
        - name: kvctl
          image: cambium
          imagePullPolicy: IfNotPresent
          command: [sleep, infinity]
          envFrom:
            - configMapRef: {name: cambium-kvctl}
            - secretRef: {name: cambium-s3, optional: true}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: backups, mountPath: /backups}
            - {name: tls, mountPath: /etc/cambium, readOnly: true}
      volumes:
        - name: backups
          persistentVolumeClaim: {claimName: cambium-backups}
        - name: tls
          secret: {secretName: cambium-admin, defaultMode: 288} # 0440
