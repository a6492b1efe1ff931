package backup

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"filippo.io/age"
)

const (
	privateKeyPrefix = "AGE-SECRET-KEY-"
	publicKeyPrefix  = "AGE1"
	maxKeyFileBytes  = 16 << 20
)

// ParseKey reads a key file in the format that age-keygen writes. The file holds one or more identities (private keys).
// The first key encrypts the data, and decryption tries all identities. If the first key is a public one, the result
// can write backups but cannot restore them.
//
// ParseKey ignores the marks that editors and clipboards leave, such as blanks, quotes and UTF-16.
func ParseKey(in io.Reader) (*Key, error) {
	content, err := io.ReadAll(io.LimitReader(in, maxKeyFileBytes+1))
	if err != nil {
		return nil, err
	}
	if len(content) > maxKeyFileBytes {
		return nil, errors.New("the file is too large for a key file")
	}
	text := normalizeKeyFile(string(content))
	k := new(Key)
	for _, entry := range splitKeys(text) {
		if !hasKeyPrefix(entry.parts[0]) {
			return nil, fmt.Errorf("line %d is not a key: a key begins with %s, and a comment with #", entry.line, privateKeyPrefix)
		}
		// Drop the library's error, because it may quote the secret key.
		if k.add(strings.Join(entry.parts, "")) != nil {
			return nil, fmt.Errorf("the key in line %d is incomplete, mistyped, or followed by other text: "+
				"copy it again from the original, because a new key cannot read existing backups", entry.line)
		}
	}
	switch {
	case len(k.recipients) == 0 && strings.Contains(text, privateKeyPrefix):
		return nil, fmt.Errorf("the key is inside a comment: begin a new line before %s", privateKeyPrefix)
	case len(k.recipients) == 0:
		return nil, fmt.Errorf("the file contains no key: it needs a line that begins with %s", privateKeyPrefix)
	case !k.canReadManifests:
		return nil, errors.New("the file contains a public key, but no private key of the same type: " +
			"a writer needs its own private key too; see \"pebbledash backup keygen --help\"")
	}
	return k, nil
}

// normalizeKeyFile returns text in upper case, without the characters that cannot be part of a key or a comment sign.
// Keys are ASCII, so dropping the NULs and the byte order mark also decodes UTF-16. Each key has a checksum.
func normalizeKeyFile(text string) string {
	text = strings.Map(func(r rune) rune {
		if r == '\n' || r == '\r' || (' ' < r && r <= '~' && !strings.ContainsRune("\"'`", r)) {
			return r
		}
		return -1
	}, text)
	return strings.ToUpper(strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text))
}

// keyEntry is a key in a key file. A key that was wrapped has several parts.
type keyEntry struct {
	line  int
	parts []string
}

func splitKeys(text string) (entries []keyEntry) {
	for i, line := range strings.Split(text, "\n") {
		switch line, _, _ = strings.Cut(line, "#"); {
		case line == "":
		case len(entries) == 0 || hasKeyPrefix(line):
			entries = append(entries, keyEntry{i + 1, []string{line}})
		default:
			last := &entries[len(entries)-1]
			last.parts = append(last.parts, line)
		}
	}
	return entries
}

func hasKeyPrefix(text string) bool {
	return strings.HasPrefix(text, privateKeyPrefix) || strings.HasPrefix(text, publicKeyPrefix)
}

// add adds a private or public key, given in upper case.
func (k *Key) add(text string) error {
	if strings.HasPrefix(text, publicKeyPrefix) {
		recipients, err := age.ParseRecipients(strings.NewReader(strings.ToLower(text)))
		if err == nil {
			k.addPair(recipients[0], nil)
		}
		return err
	}
	identities, err := age.ParseIdentities(strings.NewReader(text))
	if err != nil {
		return err
	}
	switch identity := identities[0].(type) {
	case *age.X25519Identity:
		k.addPair(identity.Recipient(), identity)
	case *age.HybridIdentity:
		k.addPair(identity.Recipient(), identity)
	default:
		return errors.ErrUnsupported
	}
	return nil
}

// NewKeyFile returns the content of a new key file. The key is post-quantum (ML-KEM-768 with X25519).
func NewKeyFile() (string, error) {
	identity, err := age.GenerateHybridIdentity()
	if err != nil {
		return "", err
	}
	return formatIdentity(identity), nil
}

// NewKeyFiles returns the contents of two new key files for one repository. The writer's file can add and prune
// backups, but cannot decrypt their data.
func NewKeyFiles() (complete, writer string, err error) {
	data, err := age.GenerateHybridIdentity()
	if err != nil {
		return "", "", err
	}
	own, err := NewKeyFile()
	return formatIdentity(data) + own, fmt.Sprintf("# This file cannot restore backups.\n%s\n%s", data.Recipient(), own), err
}

func formatIdentity(identity *age.HybridIdentity) string {
	// age-keygen puts the public key into the comment. That line has 2,000 characters, and the file would be invalid
	// once an editor or a mail program has wrapped it.
	return fmt.Sprintf("# key_id: %s\n%s\n", fingerprint(identity.Recipient()), identity)
}
