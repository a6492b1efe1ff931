package backup

import (
	"errors"
	"fmt"
	"io"

	"filippo.io/age"
)

// Key encrypts and decrypts the files of a repository. It uses the "age" format (https://age-encryption.org).
type Key struct {
	identities []age.Identity
	recipient  age.Recipient
}

// ParseKey reads a key file in the format that age-keygen writes. The file holds one or more identities (private keys).
// Encryption uses the first identity. Decryption tries all of them.
func ParseKey(in io.Reader) (*Key, error) {
	identities, err := age.ParseIdentities(in)
	if err != nil {
		// Drop the library's error, because it may quote the secret key.
		return nil, errors.New("the file does not contain a valid encryption key; create one with \"pebbledash " +
			"backup keygen\" or age-keygen")
	}
	switch first := identities[0].(type) {
	case *age.X25519Identity:
		return &Key{identities, first.Recipient()}, nil
	case *age.HybridIdentity:
		return &Key{identities, first.Recipient()}, nil
	default:
		return nil, fmt.Errorf("the key file contains an encryption key of unsupported type %T", first)
	}
}

// NewKeyFile returns the content of a new key file.
func NewKeyFile() (string, error) {
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("# public key: %s\n%s\n", identity.Recipient(), identity), nil
}

// encryptedUpload encrypts an object.
type encryptedUpload struct {
	Upload
	plain io.WriteCloser
}

// encrypt returns an Upload that encrypts into u. If k is nil, it returns u.
func (k *Key) encrypt(u Upload) (Upload, error) {
	if k == nil {
		return u, nil
	}
	plain, err := age.Encrypt(u, k.recipient)
	if err != nil {
		u.Abort()
		return nil, err
	}
	return &encryptedUpload{u, plain}, nil
}

func (u *encryptedUpload) Write(p []byte) (int, error) { return u.plain.Write(p) }

func (u *encryptedUpload) Commit() error {
	if err := u.plain.Close(); err != nil {
		return err
	}
	return u.Upload.Commit()
}

// decrypt wraps ciphertext in a reader that decrypts it. If k is nil, it returns ciphertext unchanged.
func (k *Key) decrypt(ciphertext io.Reader) (io.Reader, error) {
	if k == nil {
		return ciphertext, nil
	}
	return age.Decrypt(ciphertext, k.identities...)
}
