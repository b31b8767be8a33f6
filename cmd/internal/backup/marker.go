package backup

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"strings"
	"syscall"
)

const markerDir = "running"

// marker is the object that says that a backup is running. Its value is the backup's ID, and its
// content is the cluster's ID. It is written once, so deleting it cancels the backup for good.
type marker string

var errCancelled = errors.New("kvctl backup prune has cancelled it; use the complete backup that started later")

func (m marker) name() string { return markerDir + "/" + string(m) }

// write stores the marker, encrypted with k.
func (m marker) write(ctx context.Context, store Store, k *secretKey, cluster string) error {
	content, err := k.encrypt([]byte(cluster))
	if err != nil {
		return err
	}
	return store.Put(ctx, m.name(), content)
}

// cluster returns the ID of the backup's cluster. It returns "" if the marker has been deleted, or
// cannot be read or decrypted.
func (m marker) cluster(ctx context.Context, store Store, keys Keyring) (string, error) {
	content, err := store.Get(ctx, m.name())
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.EIO) {
		return "", err
	}
	id, _, _ := keys.decrypt(content)
	return string(id), nil
}

// check returns errCancelled if the marker has been deleted.
func (m marker) check(ctx context.Context, store Store) error {
	_, err := store.Get(ctx, m.name())
	if errors.Is(err, fs.ErrNotExist) {
		return errCancelled
	}
	return err
}

// listMarkers returns the markers in store, sorted.
func listMarkers(ctx context.Context, store Store) (markers []marker, err error) {
	names, err := store.List(ctx, markerDir)
	for name := range names {
		if !strings.HasPrefix(name, ".") {
			markers = append(markers, marker(name))
		}
	}
	slices.Sort(markers)
	return markers, err
}
