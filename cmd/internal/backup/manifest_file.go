package backup

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"syscall"

	"filippo.io/age"
)

// manifestFile is the stored form of a manifest. Its checksum needs no key, so a damaged file is
// not mistaken for one with another key.
type manifestFile struct {
	SHA256   string          `json:"sha256"`   // of the bytes of Manifest
	Manifest json.RawMessage `json:"manifest"` // a manifest or an encryptedManifest
}

// encryptedFormat marks an encryptedManifest. Releases without encryption refuse it as too new.
const encryptedFormat = 4

// encryptedManifest wraps the JSON of a manifest.
type encryptedManifest struct {
	Format     int    `json:"format"`
	Ciphertext []byte `json:"age"`
	MAC        []byte `json:"hmac"` // of Ciphertext
}

func hashOf(b []byte) string { return fmt.Sprintf("%x", sha256.Sum256(b)) }

// manifestRef identifies a stored manifest.
type manifestRef struct {
	id       string
	complete bool
}

func (r manifestRef) name() string {
	if r.complete {
		return manifestDir + "/" + r.id + completeSuffix
	}
	return manifestDir + "/" + r.id + partialSuffix
}

func (m *manifest) save(ctx context.Context, store Store) error {
	body, err := m.encode()
	if err != nil {
		return err
	}
	file, err := json.Marshal(manifestFile{hashOf(body), body})
	if err != nil {
		return err
	}
	return store.Put(ctx, manifestRef{m.ID, m.State == Complete}.name(), file)
}

// encode returns the value of manifestFile.Manifest.
func (m *manifest) encode() ([]byte, error) {
	body, err := json.Marshal(m)
	if err != nil || m.secret == nil {
		return body, err
	}
	ciphertext, err := m.secret.encrypt(body)
	if err != nil {
		return nil, err
	}
	return json.Marshal(encryptedManifest{encryptedFormat, ciphertext, m.secret.mac(ciphertext)})
}

// load reads the manifest. The error matches ErrDamaged if it is not intact, and ErrEncryptionKey
// if keys lacks its key.
func (r manifestRef) load(ctx context.Context, store Store, keys Keyring) (*manifest, error) {
	b, err := store.Get(ctx, r.name())
	if errors.Is(err, syscall.EIO) { // a bad sector damages only this manifest
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	} else if err != nil {
		return nil, err
	}
	var file manifestFile
	if json.Unmarshal(b, &file) != nil || file.SHA256 != hashOf(file.Manifest) {
		if len(keys) == 0 && looksEncrypted(b) { // Create would skip a damaged backup, and write in clear
			return nil, r.missingKey()
		}
		return nil, fmt.Errorf("%w: %s does not match its checksum", ErrDamaged, r.name())
	}
	body, k, err := r.decrypt(file.Manifest, keys)
	if err != nil {
		return nil, err
	}
	m := &manifest{}
	switch err := json.Unmarshal(body, m); {
	case m.Format > formatVersion:
		return nil, r.tooNew(m.Format)
	case err != nil:
		return nil, fmt.Errorf("%w: %s: %w", ErrDamaged, r.name(), err)
	case m.ID != r.id || r.complete != (m.State == Complete):
		return nil, fmt.Errorf("%w: %s holds the %s backup %s", ErrDamaged, r.name(), m.State, m.ID)
	case slices.ContainsFunc(m.chunks(), func(c chunk) bool { return !c.isValid() }):
		return nil, fmt.Errorf("%w: %s has an invalid reference to a chunk", ErrDamaged, r.name())
	}
	m.setKey(k)
	return m, nil
}

// looksEncrypted reports whether a damaged file still has a field of an encryptedManifest.
func looksEncrypted(file []byte) bool {
	return bytes.Contains(file, []byte(`,"age":"`)) || bytes.Contains(file, []byte(`","hmac":"`))
}

func (r manifestRef) missingKey() error {
	return fmt.Errorf("%w: backup %s is encrypted, but no key was given", ErrEncryptionKey, r.id)
}

func (r manifestRef) tooNew(format int) error {
	return fmt.Errorf("backup %s has format %d, but this release supports only up to %d; use a newer kvctl", r.id, format, encryptedFormat)
}

// decrypt reverses manifest.encode. With keys, it refuses an unencrypted manifest, because an
// attacker with access to the store could have forged that.
func (r manifestRef) decrypt(body []byte, keys Keyring) ([]byte, *secretKey, error) {
	var e encryptedManifest
	_ = json.Unmarshal(body, &e) // the checks below and in load report a malformed body
	isEncrypted := e.Format == encryptedFormat
	switch {
	case e.Format > encryptedFormat:
		return nil, nil, r.tooNew(e.Format)
	case !isEncrypted && len(keys) == 0:
		return body, nil, nil
	case !isEncrypted:
		return nil, nil, fmt.Errorf("%w: backup %s is not encrypted, so the given key cannot authenticate it", ErrEncryptionKey, r.id)
	case len(keys) == 0:
		return nil, nil, r.missingKey()
	}
	plaintext, k, err := keys.decrypt(e.Ciphertext)
	switch {
	case errors.Is(err, age.ErrIncorrectIdentity):
		return nil, nil, fmt.Errorf("%w: backup %s is encrypted with another key, or has been altered", ErrEncryptionKey, r.id)
	case err != nil || !hmac.Equal(e.MAC, k.mac(e.Ciphertext)):
		return nil, nil, fmt.Errorf("%w: %s has been altered or was written without the secret key", ErrDamaged, r.name())
	}
	return plaintext, k, nil
}
