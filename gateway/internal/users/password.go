package users

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"strings"

	"golang.org/x/crypto/bcrypt"

	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// maxPassword is bcrypt's limit on the bytes of a password.
const maxPassword = 72

// maxLoggedNameBytes limits how much of a user name is logged after a failed login.
const maxLoggedNameBytes = 128

// bcryptCost returns the cost that passwords are hashed with.
func bcryptCost(cost int, log *slog.Logger) int {
	if cost == 0 {
		return bcrypt.DefaultCost
	}
	if cost < bcrypt.MinCost || cost > bcrypt.MaxCost {
		log.Warn("the bcrypt cost is out of range; using the default",
			slog.Int("cost", cost), slog.Int("default", bcrypt.DefaultCost))
		return bcrypt.DefaultCost
	}
	return cost
}

// HashPassword hashes a new password. Only administrators may request this, because hashing is expensive.
func (a *Authority) HashPassword(ctx context.Context, password string) ([]byte, error) {
	if len(password) > maxPassword {
		return nil, bcrypt.ErrPasswordTooLong
	}
	if _, err := a.CheckLatest(ctx, Admin); err != nil {
		return nil, err
	}
	return bcrypt.GenerateFromPassword([]byte(password), a.cfg.BcryptCost)
}

// Authenticate checks a password and returns a token. It checks again if the password changes during the call.
func (a *Authority) Authenticate(ctx context.Context, name, password string) (token string, err error) {
	// matchingHash is the last hash that the password has matched.
	var matchingHash []byte
	for {
		st, err := a.latest(ctx)
		if err != nil {
			return "", err
		}
		hash, err := st.Credentials(name)
		if err == nil && (matchingHash == nil || !bytes.Equal(hash, matchingHash)) {
			if a.passwordMatches(password, hash) {
				matchingHash = hash
				continue // The comparison is slow, so users and roles may have changed in the meantime.
			}
			err = auth.ErrAuthFailed
		}
		if err != nil {
			if st.Enabled() {
				a.logFailedLogin(name, err)
			}
			return "", err
		}
		if st.NeedsSecret() {
			// A restored cluster has no secret for signing tokens yet. Create the secret and start over.
			bounded, cancel := context.WithTimeout(ctx, a.cfg.RequestTimeout)
			err := a.write(bounded, st, st.SetSecret(NewSecret()))
			cancel()
			if err != nil && !errors.Is(err, evaluate.ErrRecordsChanged) {
				return "", err
			}
			continue
		}
		return a.cfg.Tokens.Issue(st, name)
	}
}

// logFailedLogin logs a failed login. It limits the rate of these log lines and truncates long user names, because any
// client can cause a failed login.
func (a *Authority) logFailedLogin(name string, err error) {
	skipped, ok := a.loginLogThrottle.Allow(a.cfg.Clock.Now())
	if !ok {
		return
	}
	if len(name) > maxLoggedNameBytes {
		// The cut might split a character, so drop invalid bytes.
		name = strings.ToValidUTF8(name[:maxLoggedNameBytes], "") + "..."
	}
	a.cfg.Logger.Warn("authentication failed",
		slog.String("user", name), slog.Any("error", err), slog.Int("suppressed", skipped))
}

// passwordMatches reports whether a password matches a hash. After a mismatch it pauses, to slow down guessing.
func (a *Authority) passwordMatches(password string, hash []byte) bool {
	start := a.cfg.Clock.Now()
	if bcrypt.CompareHashAndPassword(hash, []byte(password)) == nil {
		return true
	}
	// Sleep for as long as bcrypt took. Only a limited number of logins run at once, so this pause halves the rate at
	// which an attacker can guess passwords. It also halves the CPU load that the attacker can cause.
	if took := a.cfg.Clock.Since(start); took > 0 {
		// Ignore the call's context, or an attacker could skip the pause by canceling the call.
		select {
		case <-a.cfg.Clock.After(took):
		case <-a.cfg.Stopping:
		}
	}
	return false
}

// NewSecret returns a random secret for the cluster's tokens.
func NewSecret() []byte {
	secret := make([]byte, 32)
	_, _ = rand.Read(secret) // It never fails.
	return secret
}
