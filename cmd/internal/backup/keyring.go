package backup

import (
	"bytes"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"

	"filippo.io/age"
)

// Keyring holds the secret keys of encrypted backups. Create encrypts with the first key, and the
// others only decrypt. Without keys, backups are not encrypted.
type Keyring []*secretKey

// secretKey is an age identity. A nil *secretKey leaves data unencrypted.
type secretKey struct {
	identity  age.Identity
	recipient age.Recipient
	// macKey authenticates manifests, because an attacker who knows the public key can encrypt too.
	macKey []byte
	id     string // see Info.EncryptionKey
}

const keyIDLength = 8

// ParseKeyring reads an identity file in the format of age-keygen, with at least one key.
func ParseKeyring(r io.Reader) (Keyring, error) {
	identities, err := age.ParseIdentities(r)
	if err != nil {
		return nil, err
	}
	var keys Keyring
	for _, identity := range identities {
		k := &secretKey{identity: identity}
		var secret string
		switch identity := identity.(type) {
		case *age.HybridIdentity:
			k.recipient, secret = identity.Recipient(), identity.String()
		case *age.X25519Identity:
			k.recipient, secret = identity.Recipient(), identity.String()
		default:
			return nil, fmt.Errorf("unsupported type of key %T", identity)
		}
		public := fmt.Sprint(k.recipient)
		k.id = public[len(public)-keyIDLength:]
		if k.macKey, err = hkdf.Key(sha256.New, []byte(secret), nil, "cambium backup manifest", sha256.Size); err != nil {
			return nil, err
		}
		keys = append(keys, k)
	}
	return keys, nil
}

// decrypt returns the plaintext of data, and the key that it was encrypted with. The error matches
// age.ErrIncorrectIdentity if that is none of the keys. Without keys, decrypt returns data.
func (keys Keyring) decrypt(data []byte) (plaintext []byte, k *secretKey, err error) {
	plaintext = data
	for _, k = range keys {
		plaintext, err = k.decrypt(data)
		if !errors.Is(err, age.ErrIncorrectIdentity) {
			break
		}
	}
	return plaintext, k, err
}

func (k *secretKey) encrypt(data []byte) ([]byte, error) {
	if k == nil {
		return data, nil
	}
	r, err := age.EncryptReader(bytes.NewReader(data), k.recipient)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(r)
}

func (k *secretKey) decrypt(data []byte) ([]byte, error) {
	if k == nil {
		return data, nil
	}
	r, err := age.Decrypt(bytes.NewReader(data), k.identity)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(r)
}

func (k *secretKey) mac(data []byte) []byte {
	h := hmac.New(sha256.New, k.macKey)
	h.Write(data)
	return h.Sum(nil)
}
