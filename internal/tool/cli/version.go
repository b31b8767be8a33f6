package cli

import (
	"regexp"
	"runtime"
	"runtime/debug"
	"strings"
)

// defaultVersion is the version of a binary for which the go command recorded no release tag.
// make release sets it with the linker's -X flag.
var defaultVersion = "0.4.0-dev"

// Version returns the text that --version prints, for example "0.2.0 (go1.26.8)" or
// "0.4.0-dev (revision 0552403c1f2e, modified, go1.26.8)".
func Version() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		info = &debug.BuildInfo{GoVersion: runtime.Version()}
	}
	return formatVersion(info)
}

func formatVersion(info *debug.BuildInfo) string {
	version := defaultVersion
	if isReleaseTag(info.Main.Version) {
		version = strings.TrimPrefix(info.Main.Version, "v")
	}
	var details []string
	if revision, modified := Revision(info); revision != "" {
		details = append(details, "revision "+revision[:min(12, len(revision))])
		if modified {
			details = append(details, "modified")
		}
	}
	return version + " (" + strings.Join(append(details, info.GoVersion), ", ") + ")"
}

// isReleaseTag reports whether a module version is a tag such as v1.2.3 or v1.2.3-rc.1. It rejects
// the versions that the go command derives: "(devel)", pseudo-versions and "+dirty" builds.
func isReleaseTag(version string) bool {
	semver := regexp.MustCompile(`^v\d+\.\d+\.\d+(-[0-9A-Za-z.-]+)?$`)
	pseudo := regexp.MustCompile(`\d{14}-[0-9a-f]{12}$`)
	return semver.MatchString(version) && !pseudo.MatchString(version)
}

// Revision returns the VCS revision that info records, or "" if it records none, and reports
// whether the work tree had uncommitted changes.
func Revision(info *debug.BuildInfo) (revision string, modified bool) {
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			revision = s.Value
		case "vcs.modified":
			modified = s.Value == "true"
		}
	}
	return revision, modified
}
