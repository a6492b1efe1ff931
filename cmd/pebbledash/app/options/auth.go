package options

import (
	"fmt"
	"time"

	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/storage/auth"
)

// defaultBcryptCost equals bcrypt.DefaultCost.
const defaultBcryptCost = 10

// AuthOptions configure tokens and passwords for authentication.
type AuthOptions struct {
	Token      string
	TokenTTL   uint
	BcryptCost uint
}

func newAuthOptions() *AuthOptions {
	return &AuthOptions{Token: "simple", TokenTTL: uint(auth.DefaultTokenTTL / time.Second), BcryptCost: defaultBcryptCost}
}

// AddFlags adds the authentication flags to fs.
func (o *AuthOptions) AddFlags(fs *pflag.FlagSet) {
	fs.StringVar(&o.Token, "auth-token", o.Token,
		"Kind of tokens for users: \"simple\", or \"jwt\" with options, as in jwt,pub-key=FILE,priv-key=FILE,sign-method=RS256,ttl=10m.")
	fs.UintVar(&o.TokenTTL, "auth-token-ttl", o.TokenTTL, "Seconds after which an unused simple token expires.")
	fs.UintVar(&o.BcryptCost, "bcrypt-cost", o.BcryptCost, "Bcrypt cost for hashing passwords, between 4 and 31. "+
		"Adding 1 doubles the time to hash a password.")
}

// maxTokenTTL is the largest number of seconds that fits in a time.Duration.
const maxTokenTTL = uint(1<<63-1) / uint(time.Second)

// Validate returns an error for each problem with the options.
func (o *AuthOptions) Validate() []error {
	var errs []error
	if _, _, err := auth.ParseTokenSpec(o.Token); err != nil {
		errs = append(errs, fmt.Errorf("--auth-token: %w", err))
	}
	if o.TokenTTL > maxTokenTTL {
		errs = append(errs, fmt.Errorf("--auth-token-ttl must be at most %d seconds", maxTokenTTL))
	}
	return errs
}

func (o *AuthOptions) applyTo(c *CompletedConfig) {
	c.AuthToken = o.Token
	c.AuthTokenTTL = time.Duration(o.TokenTTL) * time.Second
	c.BcryptCost = int(min(o.BcryptCost, 1<<10)) // Clamp to fit an int. The cap is far above any valid bcrypt cost.
}
