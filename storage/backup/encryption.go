package backup

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"strings"

	"filippo.io/age"
)

// Key encrypts and decrypts the files of a repository. It uses the "age" format (https://age-encryption.org).
//
// The cluster's data is encrypted for the first key of a key file, the data key. Manifests hold no keys or values of
// the cluster, and are encrypted for all keys of the file. So a writer needs only the public half of the data key.
//
// A file may mix post-quantum keys with classic ones (X25519). Keys of another kind than the data key only decrypt.
type Key struct {
	identities []age.Identity
	// recipients begins with the data key.
	recipients []age.Recipient
	// dataIdentity is the private half of the data key, or nil.
	dataIdentity age.Identity
	// canReadManifests is set if one of the identities belongs to one of the recipients.
	canReadManifests bool
}

// addPair adds a public key and its private half, which may be nil.
func (k *Key) addPair(recipient age.Recipient, identity age.Identity) {
	// age refuses to encrypt a file for both post-quantum and classic keys.
	if len(k.recipients) == 0 || isPostQuantum(recipient) == isPostQuantum(k.recipients[0]) {
		k.recipients = append(k.recipients, recipient)
		k.canReadManifests = k.canReadManifests || identity != nil
	}
	if identity != nil {
		k.identities = append(k.identities, identity)
		if fingerprint(recipient) == k.ID() {
			k.dataIdentity = identity
		}
	}
}

func isPostQuantum(r age.Recipient) bool {
	_, ok := r.(*age.HybridRecipient)
	return ok
}

func fingerprint(r age.Recipient) string {
	return fmt.Sprintf("%.8x", sha256.Sum256(fmt.Append(nil, r)))
}

// ID returns the fingerprint of the key that encrypts new data, or "" if k is nil.
func (k *Key) ID() string {
	if k == nil {
		return ""
	}
	return fingerprint(k.recipients[0])
}

// IsWriteOnly reports whether k is unable to decrypt the data that it encrypts. k may be nil.
func (k *Key) IsWriteOnly() bool { return k != nil && k.dataIdentity == nil }

// encryptedUpload encrypts an object.
type encryptedUpload struct {
	Upload
	plain      io.WriteCloser
	ciphertext *digester
}

// encrypt returns an Upload that encrypts the named object into u. If k is nil, it returns u. The note may be nil; see
// [notingRecipient].
func (k *Key) encrypt(u Upload, name string, note []byte) (_ Upload, err error) {
	if k == nil {
		return u, nil
	}
	recipients := k.recipients[:1]
	if strings.HasPrefix(name, backupsName+"/") {
		recipients = k.recipients
	} else if note != nil && len(k.recipients) > 1 {
		recipients = []age.Recipient{notingRecipient{k.recipients[0], k.recipients[1:], note}}
	}
	e := &encryptedUpload{Upload: u, ciphertext: newDigester()}
	if e.plain, err = age.Encrypt(io.MultiWriter(e.ciphertext, u), recipients...); err != nil {
		u.Abort()
		return nil, err
	}
	return e, nil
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

// encryptMessage encrypts a short message in memory.
func encryptMessage(message []byte, recipients []age.Recipient) ([]byte, error) {
	ciphertext, err := age.EncryptReader(bytes.NewReader(message), recipients...)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(ciphertext)
}

// noteStanza is the type of the age stanza that holds a note. It is part of the file format.
const noteStanza = "pebbledash-note"

// notingRecipient adds an encrypted note to the header of an age file. Other readers of the format skip it. A segment's
// note is the [Mark] of its end, at which a write-only follower resumes.
type notingRecipient struct {
	age.Recipient
	// noteRecipients can decrypt the note. Each post-quantum key adds 2 KiB to every segment, so the data key is left
	// out: it can decrypt the segment itself.
	noteRecipients []age.Recipient
	note           []byte
}

// Wrap implements age.Recipient.
func (r notingRecipient) Wrap(fileKey []byte) ([]*age.Stanza, error) {
	stanzas, err := r.Recipient.Wrap(fileKey)
	if err != nil {
		return nil, err
	}
	body, err := encryptMessage(r.note, r.noteRecipients)
	return append(stanzas, &age.Stanza{Type: noteStanza, Body: body}), err
}

// noteFinder is an age.Identity that matches no file, but keeps the file's encrypted note.
type noteFinder struct{ body []byte }

// Unwrap implements age.Identity.
func (f *noteFinder) Unwrap(stanzas []*age.Stanza) ([]byte, error) {
	for _, s := range stanzas {
		if s.Type == noteStanza {
			f.body = s.Body
		}
	}
	return nil, age.ErrIncorrectIdentity
}

// readNote returns the note of an age file.
func (k *Key) readNote(ciphertext io.Reader) (io.Reader, error) {
	var finder noteFinder
	if _, err := age.Decrypt(ciphertext, &finder); finder.body == nil {
		return nil, err
	}
	return k.decrypt(bytes.NewReader(finder.body))
}

func isWrongKey(err error) bool { return errors.As(err, new(*age.NoIdentityMatchError)) }
