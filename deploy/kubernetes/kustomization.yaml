# deploy/README.md shows how to create the secrets. The other files are generated from the default
# values of the Helm chart. Use the chart to change more than the settings below.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
# The node certificates contain the namespace.
namespace: default
resources: [cambium.yaml, network-policy.yaml, backup.yaml, admin.yaml]
images:
  # Put in the image that you built from deploy/Dockerfile.
  - {name: cambium, newName: cambium, newTag: latest}
configMapGenerator:
  - name: cambium-kvctl
    behavior: merge
    literals:
      - BACKUP_LOCATION=/backups/cambium
      - BACKUP_KEEP=7
