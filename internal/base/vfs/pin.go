package vfs

import (
	"regexp"
	"strings"
	"sync"
)

// pinTable holds the directories that Bind has pinned in one file system. T is the file system's
// handle for a directory.
//
// A Dir reaches the file system through the user's wrappers, which pass on nothing but paths. So
// the path itself selects the handle: a marker follows the directory's name, as in
// "data/.//000007.sst". If "data" is pinned already, and perhaps meant another directory then, the
// marker grows to "/././/". A marker does not change the meaning of a path, so a wrapper can match
// the path or pass it to package os as usual.
type pinTable[T any] struct {
	mu   sync.RWMutex
	dirs map[string]T // by path, including the marker
}

// shortestMarker is a suffix of every marker.
const shortestMarker = "/.//"

var markers = regexp.MustCompile(`(/\.)+//`)

// add pins the directory called name. It returns the marker, and a function that removes the pin.
func (t *pinTable[T]) add(name string, dir T) (marker string, remove func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.dirs == nil {
		t.dirs = map[string]T{}
	}
	name = strings.TrimRight(name, "/")
	for marker = shortestMarker; ; marker = "/." + marker {
		if _, taken := t.dirs[name+marker]; !taken {
			break
		}
	}
	t.dirs[name+marker] = dir
	return marker, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.dirs, name+marker)
	}
}

// lookup splits name into a pinned directory and a path relative to it. If name has no marker of a
// pinned directory, lookup returns the zero T and name.
func (t *pinTable[T]) lookup(name string) (dir T, rel string) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for i := strings.LastIndex(name, shortestMarker); i >= 0; i = strings.LastIndex(name[:i+1], shortestMarker) {
		end := i + len(shortestMarker)
		if dir, ok := t.dirs[name[:end]]; ok {
			return dir, "./" + name[end:]
		}
	}
	return dir, name
}

// unmarked returns name without markers, for use in messages.
func unmarked(name string) string {
	if !strings.Contains(name, shortestMarker) {
		return name
	}
	name = markers.ReplaceAllString(name, "/")
	if name == "/" {
		return name
	}
	return strings.TrimSuffix(name, "/")
}
