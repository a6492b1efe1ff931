package auth

import (
	"crypto"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/flagtext"
	"github.com/pebbledash/pebbledash/pkg/pemfile"
)

// jwts issues and verifies JSON web tokens. A token holds the user's name and the auth revision at login.
//
// Any change of users or roles raises the auth revision. [State.CheckToken] then refuses the tokens from before it.
type jwts struct {
	method  jwt.SigningMethod
	private any // nil if this server only verifies tokens
	public  any
	ttl     time.Duration
	clock   clock.Clock
	parser  *jwt.Parser
	seen    tokenCache[seenJWT]
}

// seenJWT is a cached token that has been verified.
type seenJWT struct {
	identity Identity
	// expires is zero if the token does not expire.
	expires time.Time
}

func newJWTs(c *TokenConfig, options map[string]string) (*jwts, error) {
	j := &jwts{ttl: DefaultTokenTTL, clock: c.Clock, method: jwt.GetSigningMethod(options["sign-method"])}
	var err error
	if ttl := options["ttl"]; ttl != "" {
		if j.ttl, err = flagtext.ParseDuration(ttl); err != nil {
			return nil, fmt.Errorf("%w: cannot parse the ttl option: %w", errOptions, err)
		}
	}
	var pem struct{ public, private []byte }
	targets := map[string]*[]byte{"pub-key": &pem.public, "priv-key": &pem.private}
	// The order is fixed, so that the same files always give the same error.
	for _, name := range slices.Sorted(maps.Keys(targets)) {
		if file := options[name]; file != "" {
			if *targets[name], err = c.ReadFile(file); err != nil {
				return nil, fmt.Errorf("%w: cannot read the %s file: %w", errOptions, name, err)
			}
		}
	}
	if j.method == nil {
		return nil, fmt.Errorf("%w: %w", errOptions, errMethod)
	}
	j.parser = jwt.NewParser(jwt.WithValidMethods([]string{j.method.Alg()}), jwt.WithTimeFunc(c.Clock.Now))
	switch j.method.(type) {
	case *jwt.SigningMethodRSA, *jwt.SigningMethodRSAPSS:
		err = parseKeyPair(j, pem.public, pem.private, jwt.ParseRSAPublicKeyFromPEM, jwt.ParseRSAPrivateKeyFromPEM)
	case *jwt.SigningMethodECDSA:
		err = parseKeyPair(j, pem.public, pem.private, jwt.ParseECPublicKeyFromPEM, jwt.ParseECPrivateKeyFromPEM)
	case *jwt.SigningMethodEd25519:
		err = parseKeyPair(j, pem.public, pem.private, jwt.ParseEdPublicKeyFromPEM, jwt.ParseEdPrivateKeyFromPEM)
	case *jwt.SigningMethodHMAC:
		if len(pem.private) == 0 {
			return nil, errMissingKey
		}
		j.private = pem.private
		j.public = pem.private
	default:
		err = fmt.Errorf("auth: unsupported signing method: %T", j.method)
	}
	if err != nil {
		return nil, err
	}
	return j, nil
}

// publicKey is the interface that all of Go's public key types implement.
type publicKey interface{ Equal(crypto.PublicKey) bool }

// parseKeyPair parses a key pair, and stores it in j. Either the public or the private key may be missing.
func parseKeyPair[Public, Private any](
	j *jwts, public, private []byte,
	parsePublic func([]byte) (Public, error), parsePrivate func([]byte) (Private, error),
) error {
	if err := errors.Join(pemfile.Check(private), pemfile.Check(public)); err != nil {
		return fmt.Errorf("%w: %w", errOptions, err)
	}
	if len(private) > 0 {
		key, err := parsePrivate(pemfile.StripParameters(private))
		if err != nil {
			return err
		}
		j.private = key
		j.public = any(key).(crypto.Signer).Public()
	}
	if len(public) > 0 {
		key, err := parsePublic(pemfile.StripParameters(public))
		if err != nil {
			return err
		}
		if j.public != nil && !j.public.(publicKey).Equal(key) {
			return errKeyMismatch
		}
		j.public = key
	}
	if j.public == nil {
		return errMissingKey
	}
	return nil
}

// Issue implements Tokens.
func (j *jwts) Issue(st *State, user string) (string, error) {
	if st.users.get(user) == nil {
		return "", ErrAuthFailed
	}
	if j.private == nil {
		return "", ErrVerifyOnly
	}
	return jwt.NewWithClaims(j.method, jwt.MapClaims{
		"username": user,
		"revision": st.revision,
		"exp":      j.clock.Now().Add(j.ttl).Unix(),
	}).SignedString(j.private)
}

// Verify implements Tokens.
func (j *jwts) Verify(_ *State, token string) (Identity, bool) {
	now := j.clock.Now()
	isValid := func(s seenJWT) bool { return s.expires.IsZero() || now.Before(s.expires) }
	if s, ok := j.seen.get(token); ok {
		if isValid(s) {
			return s.identity, true
		}
		j.seen.forget(token)
		return Identity{}, false
	}
	var claims jwt.MapClaims
	_, err := j.parser.ParseWithClaims(token, &claims, func(*jwt.Token) (any, error) { return j.public, nil })
	if err != nil {
		return Identity{}, false
	}
	user, named := claims["username"].(string)
	revision, hasRevision := claims["revision"].(float64)
	if !named || !hasRevision {
		return Identity{}, false
	}
	s := seenJWT{identity: Identity{User: user, Revision: uint64(revision)}}
	if exp, err := claims.GetExpirationTime(); err == nil && exp != nil {
		s.expires = exp.Time
	}
	j.seen.put(token, s, now, isValid)
	return s.identity, true
}
