package auth

import (
	"fmt"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// Tokens issues and verifies authentication tokens.
type Tokens interface {
	// Issue returns a token for a user whose password has been checked.
	Issue(st *State, user string) (string, error)
	// Verify returns the identity of a valid token. It is called for every request.
	Verify(st *State, token string) (Identity, bool)
}

// Members provides the clocks and signing keys of the cluster's members.
type Members interface {
	// TimeOf returns the current time on the given member's clock, or false if that time is unknown. It always succeeds
	// for the local member. The returned times must advance steadily, without jumps.
	TimeOf(member uint64) (time.Time, bool)
	// TokenKeys returns a member's recent signing keys, newest first, or nil if they are unknown. The local member's
	// keys are always known. Keys exist only in memory, and are rotated.
	TokenKeys(member uint64) [][]byte
	// SupportsTokenKeys reports whether all members support per-member signing keys. Once it returns true, a member
	// that runs an older release cannot rejoin the cluster.
	SupportsTokenKeys() bool
}

// DefaultTokenTTL is the default lifetime of a token. It counts from a simple token's last use, or from the time when a
// JSON web token was issued.
const DefaultTokenTTL = 5 * time.Minute

// noTokens issues no tokens, as etcd does for an empty --auth-token.
type noTokens struct{}

func (noTokens) Issue(*State, string) (string, error)   { return "", ErrAuthFailed }
func (noTokens) Verify(*State, string) (Identity, bool) { return Identity{}, false }

// TokenConfig selects the kind of tokens.
type TokenConfig struct {
	// Spec is etcd's --auth-token: empty, "simple", or "jwt" followed by comma-separated options
	// (sign-method, pub-key, priv-key, ttl).
	Spec string
	// SimpleTTL is how long an unused simple token stays valid. If it is not positive,
	// DefaultTokenTTL applies.
	SimpleTTL time.Duration
	// ReadFile reads the files given in the pub-key and priv-key options.
	ReadFile func(name string) ([]byte, error)
	// Clock decides when JSON web tokens expire.
	Clock clock.Clock
}

// TokensFactory returns the token issuer for the member with the given ID.
type TokensFactory func(member uint64, cluster Members) Tokens

// NewTokensFactory returns the TokensFactory for a configuration.
func NewTokensFactory(c TokenConfig) (TokensFactory, error) {
	factory, _, err := NewReloadingTokensFactory(c)
	return factory, err
}

// NewReloadingTokensFactory is like [NewTokensFactory]. If the tokens have key files, it also returns a function that reads
// them again, and reports whether they have changed. After an error the old keys stay in use. That function must not be
// called concurrently with itself.
func NewReloadingTokensFactory(c TokenConfig) (_ TokensFactory, reload func() (bool, error), _ error) {
	kind, options, err := ParseTokenSpec(c.Spec)
	if err != nil {
		return nil, nil, err
	}
	switch kind {
	case "simple":
		return func(member uint64, cluster Members) Tokens { return newSimpleTokens(member, c.SimpleTTL, cluster) }, nil, nil
	case "jwt":
		t := &reloadingJWTs{cfg: c, options: options}
		_, err := t.reload()
		return func(uint64, Members) Tokens { return t }, t.reload, err
	}
	return func(uint64, Members) Tokens { return noTokens{} }, nil, nil
}

// ParseTokenSpec splits a TokenConfig.Spec into its kind and options. As in etcd, unknown options
// are not an error.
func ParseTokenSpec(spec string) (kind string, options map[string]string, err error) {
	parts := strings.Split(spec, ",")
	kind = parts[0]
	options = map[string]string{}
	for _, pair := range parts[1:] {
		name, value, ok := strings.Cut(pair, "=")
		if _, isDuplicate := options[name]; !ok || isDuplicate || strings.Contains(value, "=") {
			return "", nil, fmt.Errorf("%w: %q", errOptions, pair)
		}
		options[name] = value
	}
	switch kind {
	case "simple", "jwt", "":
		return kind, options, nil
	}
	return "", nil, fmt.Errorf("%w: unknown kind of token %q", errOptions, kind)
}
