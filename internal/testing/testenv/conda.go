package testenv

import (
	"os"
	"path/filepath"
	"testing"
)

// condaTool returns the path of a program that .ci/tools has installed from conda-forge into the
// directory env of the user's cache. It calls Missing if the program is not there.
func condaTool(t testing.TB, env, program string) string {
	t.Helper()
	cache := os.Getenv("XDG_CACHE_HOME")
	if cache == "" {
		cache = filepath.Join(os.Getenv("HOME"), ".cache")
	}
	path := filepath.Join(cache, "cambium", env, "bin", program)
	if _, err := os.Stat(path); err != nil {
		Missing(t, env+" (.ci/tools test installs it with micromamba)")
	}
	return path
}

// SeaweedFS returns the path of weed, an S3-compatible server. It calls Missing if that is not
// installed.
func SeaweedFS(t testing.TB) string {
	t.Helper()
	return condaTool(t, "seaweedfs-4.18", "weed")
}

// Valkey returns the path of one of Valkey's programs, such as valkey-server. It is otherwise like
// Tool.
func Valkey(t testing.TB, program string) string {
	t.Helper()
	Slow(t)
	return condaTool(t, "valkey-server-9.1", program)
}

// Helm returns the path of helm. It is otherwise like Tool.
func Helm(t testing.TB) string {
	t.Helper()
	Slow(t)
	return condaTool(t, "kubernetes-helm-4.2", "helm")
}

// NodeJS returns the path of node, next to which is npm. It calls Missing if that is not installed.
func NodeJS(t testing.TB) string {
	t.Helper()
	return condaTool(t, "nodejs-26", "node")
}

// RedisPython returns the path of a Python that has redis-py, Django, django-redis and limits. It
// calls Missing if that is not installed.
func RedisPython(t testing.TB) string {
	t.Helper()
	return condaTool(t, "limits-5.8", "python")
}
