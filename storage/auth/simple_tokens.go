package auth

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"slices"
	"sync/atomic"
	"time"
)

// simpleTokens implements --auth-token=simple. Tokens are signed instead of stored, so a login needs no write.
//
// A signature depends on two secrets. One is the issuing member's key, which that member shares with its peers. The
// other is a cluster secret in the auth table. Disabling authentication deletes the cluster secret, and so invalidates
// all tokens.
//
// Until all members are known to support member keys, signatures depend on the cluster secret alone. This is weaker,
// because every backup contains that secret.
//
// As in etcd, a token expires one TTL after its last use. Each member tracks this time separately. A restarted member
// refuses the tokens that it issued before the restart.
type simpleTokens struct {
	ttl     time.Duration
	cluster Members
	// lastSharedAt is the last time that the cluster was seen using the old token format (versionSharedSecret), in Unix
	// nanoseconds, or 0 if never. Tokens in the old format are accepted until one TTL after this time.
	lastSharedAt atomic.Int64
	// member is this member's ID. processID is a random number that is chosen on each start. Every issued token
	// contains both.
	member, processID uint64
	serial            atomic.Uint64
	seen              tokenCache[*seenToken]
}

// seenToken is a cached token whose signature has been verified.
type seenToken struct {
	// secret is the auth table's secret at the time of verification.
	secret string
	user   string
	// version is the token's format version.
	version          byte
	passwordRevision uint64
	// lastUsed is the time of the last use, in Unix nanoseconds on this member's clock.
	lastUsed atomic.Int64
}

// A token is the base64 encoding of the following fields. This format is part of the protocol between members.
//
//	version    uint8    versionSharedSecret or versionMemberKey
//	member     uint64   the ID of the member that issued the token
//	processID  uint64   a random number that the issuer chose at startup
//	serial     uint64   counts the tokens issued since that startup
//	issued     int64    the time of issue, in Unix seconds on the issuer's clock
//	revision   uint64   the user's PasswordRevision
//	user       bytes    the user's name
//	signature  32 bytes HMAC-SHA256 of the fields above
//
// With versionSharedSecret, the HMAC key is the cluster-wide secret in the auth table. With versionMemberKey, it is the
// issuing member's own key, and the secret is an extra input to the HMAC.
const (
	versionSharedSecret = 1
	versionMemberKey    = 2
	tokenUserOffset     = 1 + 5*8
	tokenSignatureLen   = sha256.Size
)

func newSimpleTokens(member uint64, ttl time.Duration, cluster Members) *simpleTokens {
	if ttl <= 0 {
		ttl = DefaultTokenTTL
	}
	var processID [8]byte
	_, _ = rand.Read(processID[:]) // never fails
	return &simpleTokens{ttl: ttl, cluster: cluster, member: member, processID: binary.BigEndian.Uint64(processID[:])}
}

// Issue implements Tokens.
func (t *simpleTokens) Issue(st *State, user string) (string, error) {
	a := st.users.get(user)
	if a == nil || st.secret == "" {
		return "", ErrAuthFailed
	}
	b := make([]byte, 0, tokenUserOffset+len(user)+tokenSignatureLen)
	b = append(b, t.version())
	for _, n := range [...]uint64{t.member, t.processID, t.serial.Add(1), uint64(t.now().Unix()), a.PasswordRevision} {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	b = append(b, user...)
	keys := t.keys(st.secret, b)
	if len(keys) == 0 {
		return "", ErrAuthFailed
	}
	return base64.RawURLEncoding.EncodeToString(append(b, sign(keys[0], st.secret, b)...)), nil
}

// version returns the format version for new tokens. The version determines which key signs them.
func (t *simpleTokens) version() byte {
	if t.cluster.SupportsTokenKeys() {
		return versionMemberKey
	}
	t.lastSharedAt.Store(t.now().UnixNano())
	return versionSharedSecret
}

// now returns this member's time.
func (t *simpleTokens) now() time.Time {
	now, _ := t.cluster.TimeOf(t.member)
	return now
}

// keys returns the signing keys to try for the encoded token b, or nil if they are unknown.
func (t *simpleTokens) keys(secret string, b []byte) [][]byte {
	if b[0] == versionMemberKey {
		return t.cluster.TokenKeys(binary.BigEndian.Uint64(b[1:]))
	}
	return [][]byte{[]byte(secret)}
}

// sign returns the HMAC signature of the encoded token b. The secret comes from the auth table.
func sign(key []byte, secret string, b []byte) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write(b)
	if b[0] == versionMemberKey {
		// Make the signature depend on the auth table's secret. Disabling authentication deletes that secret, and so
		// invalidates all tokens.
		mac.Write([]byte(secret))
	}
	return mac.Sum(nil)
}

// accepts returns true if the given token format is allowed at the given time.
func (t *simpleTokens) accepts(version byte, now time.Time) bool {
	switch version {
	case versionMemberKey:
		// Always accept the newer format, because other members may start to issue it earlier than the local member.
		return true
	case versionSharedSecret:
		return t.version() == versionSharedSecret || now.UnixNano()-t.lastSharedAt.Load() <= int64(t.ttl)
	}
	return false
}

// Verify implements Tokens.
func (t *simpleTokens) Verify(st *State, token string) (Identity, bool) {
	now := t.now()
	s, known := t.seen.get(token)
	if !known {
		if s = t.parse(st.secret, token); s == nil {
			return Identity{}, false
		}
	}
	a := st.users.get(s.user)
	if !t.accepts(s.version, now) || s.secret != st.secret || a == nil || a.PasswordRevision != s.passwordRevision ||
		now.UnixNano()-s.lastUsed.Load() > int64(t.ttl) {
		t.seen.forget(token)
		return Identity{}, false
	}
	s.lastUsed.Store(now.UnixNano())
	if !known {
		t.seen.put(token, s, now, func(s *seenToken) bool { return now.UnixNano()-s.lastUsed.Load() <= int64(t.ttl) })
	}
	return Identity{User: s.user, Revision: st.revision}, true
}

// parse verifies a token that is not cached. It returns nil if the token cannot be verified.
func (t *simpleTokens) parse(secret, token string) *seenToken {
	b, err := base64.RawURLEncoding.DecodeString(token)
	if err != nil || len(b) < tokenUserOffset+tokenSignatureLen || !t.accepts(b[0], t.now()) || secret == "" {
		return nil
	}
	signed := b[:len(b)-tokenSignatureLen]
	signature := b[len(b)-tokenSignatureLen:]
	if !slices.ContainsFunc(t.keys(secret, signed), func(key []byte) bool {
		return hmac.Equal(signature, sign(key, secret, signed))
	}) {
		return nil
	}
	field := func(i int) uint64 { return binary.BigEndian.Uint64(b[1+8*i:]) }
	if field(0) == t.member && field(1) != t.processID {
		return nil
	}
	// Clocks differ, so measure the token's age on the issuer's clock.
	issuerNow, hasClock := t.cluster.TimeOf(field(0))
	if !hasClock {
		return nil
	}
	age := issuerNow.Sub(time.Unix(int64(field(3)), 0))
	s := &seenToken{secret: secret, version: b[0], user: string(signed[tokenUserOffset:]), passwordRevision: field(4)}
	s.lastUsed.Store(t.now().Add(-age).UnixNano())
	return s
}
