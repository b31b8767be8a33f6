package backup

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
	"testing"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/base/zstd"
)

// newSecret returns a line of an identity file.
func newSecret(t testing.TB) string {
	identity, err := age.GenerateHybridIdentity()
	require.NoError(t, err)
	return identity.String()
}

// withKeys returns patient options with the given secret keys.
func withKeys(t *testing.T, secrets ...string) Options {
	o := patient
	if len(secrets) > 0 {
		var err error
		o.Keyring, err = ParseKeyring(strings.NewReader(strings.Join(secrets, "\n")))
		require.NoError(t, err)
	}
	return o
}

func (c *testCluster) backUpWith(store memStore, o Options) Info {
	c.t.Helper()
	info, err := Create(c.t.Context(), c.client(""), store.locked(), o)
	require.NoError(c.t, err)
	return info
}

// revealed returns the secrets that occur in an object, also after decompression.
func revealed(store memStore, secrets []string) (found []string) {
	var all bytes.Buffer
	for name, data := range store {
		decompressed, _ := zstd.DecompressFrames(nil, data, chunkBytes) // fails unless it is a clear chunk
		all.Write(slices.Concat([]byte(name), data, decompressed))
	}
	return slices.DeleteFunc(slices.Clone(secrets), func(s string) bool { return !bytes.Contains(all.Bytes(), []byte(s)) })
}

// TestEncryptionHidesContent searches every object that a backup writes, including the temporary
// ones. The same search must find everything in an unencrypted backup.
func TestEncryptionHidesContent(t *testing.T) {
	t.Parallel()
	const namespace = "secret-namespace"
	c, secrets := newTestCluster(t, 1), []string{namespace}
	c.createNamespace(namespace, "")
	kv := c.client(namespace)
	for i := range 20 {
		key, value := fmt.Sprint("secret-key-", i), fmt.Sprint("secret-value-", i)
		_, err := kv.Put(t.Context(), []byte(key), []byte(value), client.PutOptions{})
		require.NoError(t, err)
		secrets = append(secrets, key, value)
	}
	secrets = append(secrets, c.nodes["n1"].ClusterID())
	written := func(o Options) memStore {
		store, all := memStore{}, memStore{}
		_, err := Create(t.Context(), kv, &hookedStore{memStore: store, before: func(string) error {
			maps.Copy(all, store)
			return nil
		}}, o)
		require.NoError(t, err)
		return all
	}
	require.Equal(t, secrets, revealed(written(patient), secrets))

	o, hashes := withKeys(t, newSecret(t)), map[string]bool{}
	for range 2 {
		store := written(o)
		require.Empty(t, revealed(store, secrets))
		for name := range store {
			if _, hash, isChunk := strings.Cut(name, "_"); isChunk {
				require.False(t, hashes[hash], "the name %s depends only on the content", name)
				hashes[hash] = true
			}
		}
	}
}

// TestEncryptionDetectsTampering changes, replaces and forges the objects of two backups.
func TestEncryptionDetectsTampering(t *testing.T) {
	t.Parallel()
	ctx, c, intact, o := t.Context(), newTestCluster(t, 1), memStore{}, withKeys(t, newSecret(t))
	c.fill("", "a", "b")
	c.backUpWith(intact, o)
	c.fill("", "c")
	newest := manifestRef{c.backUpWith(intact, o).ID, true}
	verify := func(name string, data []byte) error {
		store := maps.Clone(intact)
		store[name] = data
		_, err := Verify(ctx, store.locked(), "", o)
		return err
	}
	for name, data := range intact {
		require.NoError(t, verify(name, data))
		for _, at := range []int{0, 100, len(data) / 2, len(data) - 1} {
			changed := bytes.Clone(data)
			changed[at] ^= 1
			require.ErrorIs(t, verify(name, changed), ErrDamaged, "byte %d of %s", at, name)
		}
		for other, otherData := range intact {
			if other != name {
				require.ErrorIs(t, verify(name, otherData), ErrDamaged, "%s in the place of %s", other, name)
			}
		}
	}

	m, err := newest.load(ctx, intact, o.Keyring)
	require.NoError(t, err)
	forge := func(k *secretKey) []byte {
		store := memStore{}
		m.secret = k
		require.NoError(t, m.save(ctx, store))
		return store[newest.name()]
	}
	require.NoError(t, verify(newest.name(), forge(o.Keyring[0])))
	require.ErrorIs(t, verify(newest.name(), forge(&secretKey{recipient: o.Keyring[0].recipient})), ErrDamaged, "the public key must not suffice")
	require.ErrorIs(t, verify(newest.name(), forge(nil)), ErrEncryptionKey)

	// An attacker can also update the checksum of a manifest.
	var file manifestFile
	require.NoError(t, json.Unmarshal(intact[newest.name()], &file))
	var e encryptedManifest
	require.NoError(t, json.Unmarshal(file.Manifest, &e))
	e.Ciphertext[len(e.Ciphertext)-1] ^= 1
	body, err := json.Marshal(e)
	require.NoError(t, err)
	altered, err := json.Marshal(manifestFile{hashOf(body), body})
	require.NoError(t, err)
	require.ErrorIs(t, verify(newest.name(), altered), ErrDamaged)

	target, chunks := newTestCluster(t, 1), m.chunks()
	store := maps.Clone(intact)
	store[chunks[0].name()] = store[chunks[2].name()]
	_, err = Restore(ctx, target.client(""), store.locked(), "", o)
	require.ErrorIs(t, err, ErrDamaged)

	// An unencrypted backup beside encrypted ones does not make the key optional.
	store[newest.name()] = forge(nil)
	_, err = Restore(ctx, target.client(""), store.locked(), "", patient)
	require.ErrorIs(t, err, ErrEncryptionKey)
	_, err = Create(ctx, c.client(""), store.locked(), patient)
	require.ErrorIs(t, err, ErrEncryptionKey)
	require.Empty(t, target.keys(""))
}

// TestWrongKeyChangesNothing runs every operation with a missing, a wrong and a needless key.
func TestWrongKeyChangesNothing(t *testing.T) {
	t.Parallel()
	ctx, c, target := t.Context(), newTestCluster(t, 1), newTestCluster(t, 1)
	c.fill("", "a")
	right := withKeys(t, newSecret(t))
	for _, test := range []struct {
		written, given Options
		want           string
	}{
		{right, patient, "is encrypted, but no key was given"},
		{right, withKeys(t, newSecret(t)), "is encrypted with another key"},
		{patient, right, "is not encrypted, so the given key cannot authenticate it"},
	} {
		store := memStore{}
		c.backUpWith(store, test.written)
		c.backUpWith(store, test.written)
		before, o := maps.Clone(store), test.given
		check := func(_ any, err error) {
			t.Helper()
			require.ErrorIs(t, err, ErrEncryptionKey)
			require.ErrorContains(t, err, test.want)
			require.Equal(t, before, store)
		}
		list, err := List(ctx, store, o.Keyring)
		require.NoError(t, err)
		check(nil, CheckStates("list", store, list))
		check(Verify(ctx, store.locked(), "", o))
		check(Prune(ctx, store.locked(), 1, o))
		check(Restore(ctx, target.client(""), store.locked(), "", o))
		check(Create(ctx, c.client(""), store.locked(), o))
		o.Full = true
		check(Create(ctx, c.client(""), store.locked(), o))
		require.Empty(t, target.keys(""))
	}
}

func TestDamageDoesNotTurnEncryptionOff(t *testing.T) {
	t.Parallel()
	c, store := newTestCluster(t, 1), memStore{}
	name := manifestRef{c.backUpWith(store, withKeys(t, newSecret(t))).ID, true}.name()
	intact, kv := store[name], c.client("")
	for at := range 200 {
		changed := bytes.Clone(intact)
		changed[at] ^= 1
		for _, store[name] = range [][]byte{changed, intact[:len(intact)-1-at]} {
			_, err := Create(t.Context(), kv, store.locked(), patient)
			require.ErrorIs(t, err, ErrEncryptionKey, "byte %d", at)
		}
	}
}

// TestKeyCheckSkipsUnreadableManifest checks that an old manifest that the store cannot return,
// such as an archived one, does not prevent a backup.
func TestKeyCheckSkipsUnreadableManifest(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	for _, o := range []Options{patient, withKeys(t, newSecret(t))} {
		store := memStore{}
		archived := manifestRef{c.backUpWith(store, o).ID, true}
		c.backUpWith(store, o)
		_, err := Create(t.Context(), c.client(""), &hookedStore{memStore: store, before: func(name string) error {
			if name == archived.name() {
				return errStoreFailed
			}
			return nil
		}}, o)
		require.NoError(t, err)
	}
}

func TestBadSectorInManifest(t *testing.T) {
	t.Parallel()
	ctx, c := t.Context(), newTestCluster(t, 1)
	c.putKeys(1, "v")
	store, o := memStore{}, withKeys(t, newSecret(t))
	bad := manifestRef{c.backUpWith(store, o).ID, true}
	damaged := &hookedStore{memStore: store, before: func(name string) error {
		if name == bad.name() {
			return syscall.EIO
		}
		return nil
	}}
	_, err := Create(ctx, c.client(""), damaged, patient)
	require.ErrorIs(t, err, ErrEncryptionKey)
	next, err := Create(ctx, c.client(""), damaged, o)
	require.NoError(t, err)
	_, err = Verify(ctx, damaged, next.ID, o)
	require.NoError(t, err)

	require.NoError(t, store.Delete(ctx, bad.name()))
	bad = manifestRef{id: next.ID + "x"}
	store[bad.name()] = nil
	_, err = Prune(ctx, damaged, 1, o)
	require.ErrorIs(t, err, syscall.EIO, "a concurrent backup may be building on the partial manifest")
}

// TestKeyRotation follows the procedure in docs/operating/backup.md.
func TestKeyRotation(t *testing.T) {
	t.Parallel()
	ctx, c, store := t.Context(), newTestCluster(t, 1), memStore{}
	oldSecret, secret := newSecret(t), newSecret(t)
	oldKey, both, newKey := withKeys(t, oldSecret), withKeys(t, secret, oldSecret), withKeys(t, secret)
	c.putKeys(100, "v")
	first := c.backUpWith(store, oldKey)
	require.Zero(t, c.backUpWith(store, oldKey).NewBytes)
	_, err := Create(ctx, c.client(""), failAfter(store.locked(), 1), both)
	require.ErrorIs(t, err, errStoreFailed)
	_, err = Verify(ctx, store.locked(), "", oldKey)
	require.NoError(t, err, "an interrupted backup with the new key does not lock the others")
	before := maps.Clone(store)
	_, err = Prune(ctx, store.locked(), 1, oldKey)
	require.ErrorIs(t, err, ErrEncryptionKey, "but the objects that it needs are unknown")
	require.Equal(t, before, store)
	rotated := c.backUpWith(store, both)
	require.NotEqual(t, first.EncryptionKey, rotated.EncryptionKey)
	require.Greater(t, rotated.NewBytes, rotated.StoredBytes/2, "only the interrupted backup is reused")

	// Each key works for its own backups, even if the other one is lost.
	require.Zero(t, c.backUpWith(store, newKey).NewBytes)
	for id, o := range map[string]Options{first.ID: oldKey, "": newKey} {
		target := newTestCluster(t, 1)
		_, err := Restore(ctx, target.client(""), store.locked(), id, o)
		require.NoError(t, err)
		require.Equal(t, c.dump(""), target.dump(""))
	}
	_, err = Prune(ctx, store.locked(), 2, newKey)
	require.ErrorIs(t, err, ErrEncryptionKey)
	_, err = Verify(ctx, store.locked(), "", newKey)
	require.ErrorIs(t, err, ErrEncryptionKey)

	// The marker of a killed backup has the old key too.
	killed := marker(first.ID + "x")
	require.NoError(t, killed.write(ctx, store, oldKey.Keyring[0], first.ClusterID))
	_, err = Prune(ctx, store.locked(), 2, both)
	require.NoError(t, err)
	list, err := Verify(ctx, store.locked(), "", newKey)
	require.NoError(t, err)
	require.Len(t, list, 2)
	for name, data := range store {
		_, err := oldKey.Keyring[0].decrypt(data)
		require.Error(t, err, "the old key still decrypts %s", name)
	}
}

// TestEncryptedManifestIsTooNewForOldReleases checks the field that release 0.3.0 reads first. That
// release would otherwise take the manifest for an empty backup, and prune its chunks.
func TestEncryptedManifestIsTooNewForOldReleases(t *testing.T) {
	body, err := (&manifest{Format: formatVersion, secret: withKeys(t, newSecret(t)).Keyring[0]}).encode()
	require.NoError(t, err)
	var old manifest
	require.NoError(t, json.Unmarshal(body, &old))
	require.Greater(t, old.Format, 3)
}
