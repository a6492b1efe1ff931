package auth

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/pemfile"
)

var startTime = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

// testTokensFactory returns a function that creates a member's Tokens for an --auth-token value. All members share one
// clock.
func testTokensFactory(t *testing.T, spec string, c clock.Clock, files map[string][]byte) func(member uint64) Tokens {
	t.Helper()
	m, err := NewTokensFactory(TokenConfig{Spec: spec, SimpleTTL: time.Minute, Clock: c, ReadFile: fakeReadFile(files)})
	require.NoError(t, err)
	return func(member uint64) Tokens { return m(member, fakeMembers{clock: c}) }
}

// fakeMembers implements Members. Its clocks are offset from one shared clock.
type fakeMembers struct {
	clock        clock.Clock
	clockOffsets map[uint64]time.Duration
	// unknownID is the ID of a member whose clock and keys are unknown.
	unknownID uint64
	// *upgrading is true while some members may support only the old token format.
	upgrading *bool
	// rotations counts the changes of the signing keys. Only the current and the previous keys are valid.
	rotations int
}

func (a fakeMembers) TimeOf(member uint64) (time.Time, bool) {
	return a.clock.Now().Add(a.clockOffsets[member]), member != a.unknownID
}

func (a fakeMembers) TokenKeys(member uint64) [][]byte {
	if member == a.unknownID {
		return nil
	}
	var keys [][]byte
	for i := range 2 {
		keys = append(keys, fmt.Append(nil, "key ", a.rotations-i, " of ", member))
	}
	return keys
}

func (a fakeMembers) SupportsTokenKeys() bool { return a.upgrading == nil || !*a.upgrading }

func fakeReadFile(files map[string][]byte) func(string) ([]byte, error) {
	return func(name string) ([]byte, error) {
		if content, ok := files[name]; ok {
			return content, nil
		}
		return nil, os.ErrNotExist
	}
}

func mustIssue(t *testing.T, tokens Tokens, st *State, user string) string {
	t.Helper()
	token, err := tokens.Issue(st, user)
	require.NoError(t, err)
	return token
}

func requireTokenRefused(t *testing.T, tokens Tokens, st *State, token string) {
	t.Helper()
	_, ok := tokens.Verify(st, token)
	require.False(t, ok)
}

func requireTokenAccepted(t *testing.T, tokens Tokens, st *State, token, user string) {
	t.Helper()
	who, ok := tokens.Verify(st, token)
	require.True(t, ok)
	require.Equal(t, user, who.User)
}

func TestSimpleTokens(t *testing.T) {
	clk := clock.NewManual(startTime)
	of := testTokensFactory(t, "simple", clk, nil)
	first := of(1)
	second := of(2)
	tb := sampleTable(t)
	st := tb.do(t, enable)
	alice := mustIssue(t, first, st, "alice")
	require.NotEqual(t, alice, mustIssue(t, first, st, "alice"))
	for _, tokens := range []Tokens{first, second} { // any member can verify the token
		requireTokenAccepted(t, tokens, st, alice, "alice")
		requireTokenAccepted(t, tokens, st, alice, "alice")
	}
	who, _ := first.Verify(st, alice)
	require.Equal(t, st.Revision(), who.Revision)
	_, err := first.Issue(st, "mallory")
	require.ErrorIs(t, err, ErrAuthFailed)

	// A restarted member refuses the tokens that it issued before the restart.
	requireTokenRefused(t, of(1), st, alice)
	requireTokenAccepted(t, of(3), st, alice, "alice")

	b, err := base64.RawURLEncoding.DecodeString(alice)
	require.NoError(t, err)
	for i := range b { // any modification invalidates it
		b[i] ^= 1
		requireTokenRefused(t, first, st, base64.RawURLEncoding.EncodeToString(b))
		b[i] ^= 1
	}
	for _, bad := range []string{"", "x", "made.7", alice[:len(alice)-1], alice[:40]} {
		requireTokenRefused(t, first, st, bad)
	}

	// After an unrelated change the token stays valid, and its Identity has the new revision.
	st = tb.do(t, grantRole("bob", "reader"))
	who, ok := first.Verify(st, alice)
	require.True(t, ok)
	require.Equal(t, st.Revision(), who.Revision)
}

func TestSimpleTokensAreInvalidated(t *testing.T) {
	for name, c := range map[string][]change{
		"the password": {changePassword("alice", "other")},
		"the user":     {deleteUser("alice")},
		"its return":   {deleteUser("alice"), addUser("alice")},
		"all":          {disable},
		"all and more": {disable, func(st *State) ([]Write, error) { return st.Enable([]byte("another secret")) }},
	} {
		t.Run(name, func(t *testing.T) {
			tb := sampleTable(t)
			of := testTokensFactory(t, "simple", clock.NewManual(startTime), nil)
			tokens := of(1)
			st := tb.do(t, enable)
			alice := mustIssue(t, tokens, st, "alice")
			bob := mustIssue(t, tokens, st, "bob")
			requireTokenAccepted(t, tokens, st, alice, "alice")
			st = tb.do(t, c...)
			requireTokenRefused(t, tokens, st, alice)
			requireTokenRefused(t, of(2), st, alice) // Member 2, which has not cached the token, refuses it too.
			if st.Enabled() && st.secret == "secret" {
				requireTokenAccepted(t, tokens, st, bob, "bob")
			}
		})
	}
}

func TestSimpleTokenExpiry(t *testing.T) {
	clk := clock.NewManual(startTime)
	of := testTokensFactory(t, "simple", clk, nil)
	used := of(1)
	other := of(2)
	st := sampleTable(t).do(t, enable)
	alice := mustIssue(t, used, st, "alice")
	for range 5 { // each use extends the token by a minute
		clk.Advance(50 * time.Second)
		requireTokenAccepted(t, used, st, alice, "alice")
	}
	requireTokenRefused(t, other, st, alice) // Only the member that saw these uses has extended the token.
	clk.Advance(time.Minute)
	requireTokenAccepted(t, used, st, alice, "alice")
	clk.Advance(time.Minute + time.Second)
	requireTokenRefused(t, used, st, alice)
	requireTokenRefused(t, used, st, alice)
}

// TestSimpleTokensWithClockSkew checks that a token has the same lifetime on every member, even if
// their clocks differ.
func TestSimpleTokensWithClockSkew(t *testing.T) {
	clk := clock.NewManual(startTime)
	times := fakeMembers{clock: clk, clockOffsets: map[uint64]time.Duration{1: -time.Hour, 2: time.Hour}, unknownID: 9}
	m, err := NewTokensFactory(TokenConfig{Spec: "simple", SimpleTTL: time.Minute, Clock: clk})
	require.NoError(t, err)
	st := sampleTable(t).do(t, enable)
	for _, made := range []uint64{1, 2, 3} {
		for _, shown := range []uint64{1, 2, 3} {
			maker := m(made, times)
			early := m(shown, times)
			late := m(shown, times)
			if made == shown {
				early = maker
				late = maker
			}
			token := mustIssue(t, maker, st, "alice")
			clk.Advance(59 * time.Second)
			requireTokenAccepted(t, early, st, token, "alice")
			if made != shown {
				clk.Advance(3 * time.Second)
				requireTokenRefused(t, late, st, token)
			}
		}
	}
	requireTokenRefused(t, m(1, times), st, mustIssue(t, m(9, fakeMembers{clock: clk}), st, "alice"))
}

// TestSimpleTokensCannotBeForgedFromBackup upgrades the signing of tokens from a cluster-wide secret to per-member
// keys. Backups contain that secret, so it must be useless for forging tokens afterwards. Clients must not notice the
// upgrade.
func TestSimpleTokensCannotBeForgedFromBackup(t *testing.T) {
	clk := clock.NewManual(startTime)
	upgrading := true
	m, err := NewTokensFactory(TokenConfig{Spec: "simple", SimpleTTL: time.Minute, Clock: clk})
	require.NoError(t, err)
	st := sampleTable(t).do(t, enable)
	members := fakeMembers{clock: clk, upgrading: &upgrading}
	first := m(1, members)
	second := m(2, members)
	// forge acts as an attacker who has read the cluster's signing secret from a backup.
	forge := func() string { return mustIssue(t, m(3, fakeMembers{clock: clk, upgrading: &upgrading}), st, "alice") }

	old := mustIssue(t, first, st, "alice")
	forged := forge()
	requireTokenAccepted(t, second, st, old, "alice")
	requireTokenAccepted(t, first, st, forged, "alice")

	upgrading = false
	for _, tokens := range []Tokens{first, second} { // Tokens from before the upgrade stay valid for one TTL.
		requireTokenAccepted(t, tokens, st, old, "alice")
	}
	requireTokenRefused(t, m(2, members), st, old) // A newly started member refuses the old token at once.
	own := mustIssue(t, first, st, "alice")
	requireTokenAccepted(t, second, st, own, "alice")
	clk.Advance(40 * time.Second)
	requireTokenAccepted(t, first, st, forged, "alice")
	clk.Advance(40 * time.Second)
	for _, tokens := range []Tokens{first, second, m(4, members)} {
		requireTokenRefused(t, tokens, st, old)
		requireTokenRefused(t, tokens, st, forged)
	}
	own = mustIssue(t, first, st, "alice")
	upgrading = true // simulate a member that has not yet seen the upgrade finish
	requireTokenAccepted(t, m(5, members), st, own, "alice")
	forged = forge()
	upgrading = false
	requireTokenRefused(t, m(6, members), st, forged)

	// A forged token is also refused if it claims to be signed with a member's key.
	b, err := base64.RawURLEncoding.DecodeString(forged)
	require.NoError(t, err)
	b = b[:len(b)-tokenSignatureLen]
	b[0] = versionMemberKey
	b = append(b, sign([]byte("a guess"), st.secret, b)...)
	requireTokenRefused(t, first, st, base64.RawURLEncoding.EncodeToString(b))
}

// TestSimpleTokensOfOldKeys checks a token whose signing key is two rotations old. A member accepts this token only if
// it knows the token already.
func TestSimpleTokensOfOldKeys(t *testing.T) {
	clk := clock.NewManual(startTime)
	m, err := NewTokensFactory(TokenConfig{Spec: "simple", SimpleTTL: time.Minute, Clock: clk})
	require.NoError(t, err)
	st := sampleTable(t).do(t, enable)
	maker := m(1, fakeMembers{clock: clk})
	old := mustIssue(t, maker, st, "alice")
	requireTokenAccepted(t, m(2, fakeMembers{clock: clk, rotations: 1}), st, old, "alice")
	requireTokenRefused(t, m(2, fakeMembers{clock: clk, rotations: 2}), st, old)
	requireTokenAccepted(t, maker, st, old, "alice")
}

// TestTokenCache checks that the token cache evicts invalid tokens and respects maxTokens.
func TestTokenCache(t *testing.T) {
	var m tokenCache[int]
	good := func(n int) bool { return n > 0 }
	m.put("old", 0, startTime, good)
	m.put("new", 1, startTime.Add(sweepInterval), good)
	_, ok := m.get("old")
	require.False(t, ok)
	v, ok := m.get("new")
	require.True(t, ok)
	require.Equal(t, 1, v)
	for i := range maxTokens + 10 {
		m.put(strconv.Itoa(i), 1, startTime, good)
	}
	require.Len(t, m.tokens, maxTokens)
}

func TestNoTokens(t *testing.T) {
	tokens := testTokensFactory(t, "", clock.Real{}, nil)(1)
	st := sampleTable(t).do(t, enable)
	_, err := tokens.Issue(st, "alice")
	require.ErrorIs(t, err, ErrAuthFailed)
	requireTokenRefused(t, tokens, st, "x")
}

func TestParseTokenSpec(t *testing.T) {
	kind, options, err := ParseTokenSpec("jwt,pub-key=a,priv-key=b,sign-method=RS256,ttl=10m,unknown=")
	require.NoError(t, err)
	require.Equal(t, "jwt", kind)
	require.Equal(t, map[string]string{"pub-key": "a", "priv-key": "b", "sign-method": "RS256", "ttl": "10m", "unknown": ""}, options)
	for _, bad := range []string{"token", "jwt,", "jwt,ttl", "jwt,ttl=1=2", "jwt,ttl=1s,ttl=2s", "simple,x"} {
		_, _, err := ParseTokenSpec(bad)
		require.ErrorIs(t, err, errOptions, bad)
	}
}

// keyFiles returns key files of every supported kind, and some invalid ones.
func keyFiles(t *testing.T) map[string][]byte {
	t.Helper()
	files := map[string][]byte{"secret": []byte("nobody knows"), "none": {}, "bad": []byte("no key")}
	add := func(name string, private, public any) {
		der, err := x509.MarshalPKCS8PrivateKey(private)
		require.NoError(t, err)
		files[name+".key"] = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
		der, err = x509.MarshalPKIXPublicKey(public)
		require.NoError(t, err)
		files[name+".pub"] = pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})
	}
	r, err := rsa.GenerateKey(rand.Reader, 2048)
	require.NoError(t, err)
	add("rsa", r, r.Public())
	for _, name := range []string{"ec", "ec2"} {
		e, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		require.NoError(t, err)
		add(name, e, e.Public())
	}
	public, private, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	add("ed", private, public)
	// "openssl ecparam -genkey" writes the parameters before the key.
	files["ec.key"] = append(pem.EncodeToMemory(&pem.Block{Type: "EC PARAMETERS", Bytes: []byte{6, 0}}), files["ec.key"]...)
	files["locked.key"] = pem.EncodeToMemory(&pem.Block{Type: "ENCRYPTED PRIVATE KEY", Bytes: []byte{0}})
	return files
}

func TestJWTs(t *testing.T) {
	files := keyFiles(t)
	st := sampleTable(t).do(t, enable)
	for method, options := range map[string]struct{ private, public string }{
		"RS256": {"rsa.key", "rsa.pub"},
		"PS384": {"rsa.key", "rsa.pub"},
		"ES256": {"ec.key", "ec.pub"},
		"EdDSA": {"ed.key", "ed.pub"},
		"HS512": {"secret", ""},
	} {
		t.Run(method, func(t *testing.T) {
			clk := clock.NewManual(startTime)
			signer := testTokensFactory(t, "jwt,ttl=10m,sign-method="+method+",priv-key="+options.private, clk, files)(1)
			alice := mustIssue(t, signer, st, "alice")
			verifiers := []Tokens{signer}
			if options.public != "" {
				both := "jwt,sign-method=" + method + ",pub-key=" + options.public + ",priv-key=" + options.private
				only := testTokensFactory(t, "jwt,sign-method="+method+",pub-key="+options.public, clk, files)(2)
				_, err := only.Issue(st, "alice")
				require.ErrorIs(t, err, ErrVerifyOnly)
				verifiers = append(verifiers, testTokensFactory(t, both, clk, files)(3), only)
			}
			after := sampleTable(t).do(t, enable, addRole("more"))
			for _, v := range verifiers {
				for range 2 { // the second call hits the cache
					who, ok := v.Verify(after, alice)
					require.True(t, ok)
					require.Equal(t, identityOf(st, "alice"), who, "the identity keeps the token's revision")
				}
				requireTokenRefused(t, v, st, alice[:len(alice)-4]+"AAAA")
			}
			clk.Advance(10 * time.Minute)
			for _, v := range verifiers {
				requireTokenRefused(t, v, st, alice)
				requireTokenRefused(t, v, st, alice)
			}
		})
	}
}

func TestNewTokensFactoryRefuses(t *testing.T) {
	files := keyFiles(t)
	for spec, want := range map[string]error{
		"jwt":                                                   errMethod,
		"jwt,sign-method=none":                                  nil, // nil means any error
		"jwt,sign-method=X":                                     errMethod,
		"jwt,sign-method=HS256":                                 errMissingKey,
		"jwt,sign-method=HS256,pub-key=ec.pub":                  errMissingKey,
		"jwt,sign-method=HS256,priv-key=none":                   errMissingKey,
		"jwt,sign-method=ES256":                                 errMissingKey,
		"jwt,sign-method=ES256,pub-key=missing":                 os.ErrNotExist,
		"jwt,sign-method=ES256,pub-key=bad":                     nil,
		"jwt,sign-method=RS256,pub-key=ec.pub":                  nil,
		"jwt,sign-method=EdDSA,priv-key=ec.key":                 nil,
		"jwt,sign-method=ES256,ttl=soon":                        errOptions,
		"jwt,sign-method=ES256,pub-key=ec2.pub,priv-key=ec.key": errKeyMismatch,
		"jwt,sign-method=ES256,priv-key=locked.key":             pemfile.ErrEncrypted,
		"jots": errOptions,
	} {
		t.Run(spec, func(t *testing.T) {
			_, err := NewTokensFactory(TokenConfig{Spec: spec, Clock: clock.Real{}, ReadFile: fakeReadFile(files)})
			require.Error(t, err)
			if want != nil {
				require.ErrorIs(t, err, want)
			}
		})
	}
}
