# deploy/README.md shows how to create the secrets and apply this directory.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
# The node certificates contain the namespace.
namespace: default
resources: [cambium.yaml, network-policy.yaml, backup.yaml, admin.yaml]
images:
  # Put in the image that you built from deploy/Dockerfile.
  - {name: cambium, newName: cambium, newTag: latest}
configMapGenerator:
  # The environment of the backup job and the admin pod.
  - name: cambium-kvctl
    literals:
      - BACKUP_LOCATION=/backups/cambium
      - BACKUP_KEEP=7
      # Unlike the service cambium-client, these names also work while no pod is ready.
      - CAMBIUM_ENDPOINT=cambium-0.cambium:7800,cambium-1.cambium:7800,cambium-2.cambium:7800
      - CAMBIUM_CA=/etc/cambium/ca.crt
      - CAMBIUM_CERT=/etc/cambium/tls.crt
      - CAMBIUM_KEY=/etc/cambium/tls.key
