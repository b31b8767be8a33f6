# shellcheck shell=bash
# Builds the image cambium from deploy/Dockerfile with podman. Debian trees stand in for the two base
# images. The build borrows this machine's Go toolchain and caches, because it has no network.

cat >/etc/containers/containers.conf <<END
[containers]
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=4096:4096"]
log_driver = "k8s-file"
[network]
network_backend = "netavark"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
END
export STORAGE_DRIVER=overlay

read -r go_image base_image < <(awk '$1 == "FROM" {print $2}' deploy/Dockerfile | xargs)
library=${base_image%/*} # the prefix that an image name without a registry implies

build_image() {
  local root modules
  root=$(go env GOROOT)
  modules=$(go env GOMODCACHE)
  # The cache's keys contain the first two paths. The Dockerfile hides the cache's default path.
  local mounts=(--volume "$root:$root" --volume "$modules:$modules" --volume "$(go env GOCACHE):/cache")
  local settings=(--change "ENV PATH=$root/bin:/usr/bin" --change "ENV GOMODCACHE=$modules" --change "ENV GOCACHE=/cache")
  tar -C "$tools/bookworm" -c . | podman import --quiet "${settings[@]}" - "$go_image"
  # This image also stands in for the pause image of Kubernetes.
  tar -C "$tools/bookworm-slim" -c . |
    podman import --quiet --change 'ENV PATH=/usr/local/bin:/usr/bin' --change 'CMD ["sleep","infinity"]' - "$base_image"
  podman build --pull-never --layers=false --network host "${mounts[@]}" --file deploy/Dockerfile --tag "$library/cambium" .
}

say "building the image"
build_image &>"$work/image.log"
