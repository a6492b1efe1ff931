package member_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/member"
)

// skewedClock runs at the right speed, but is off by a fixed offset.
type skewedClock struct {
	clock.Real
	offset time.Duration
}

func (c skewedClock) Now() time.Time                  { return c.Real.Now().Add(c.offset) }
func (c skewedClock) Since(t time.Time) time.Duration { return c.Now().Sub(t) }

// TestTokensWithClockSkew checks that members accept each other's tokens although their clocks differ by
// hours.
func TestTokensWithClockSkew(t *testing.T) { simulate(t, testTokensWithClockSkew) }

func testTokensWithClockSkew(t *testing.T) {
	clocks := map[string]skewedClock{"a": {}, "b": {offset: -time.Hour}, "c": {offset: time.Hour}}
	c := newCluster(t, 3, func(cfg *member.Config) { cfg.Clock = clocks[cfg.Name] })
	c.eventually(func() bool {
		for _, n := range c.nodes {
			for _, other := range c.nodes {
				if _, ok := n.TimeOf(other.id()); !ok || n.TokenKeys(other.id()) == nil || !n.SupportsTokenKeys() {
					return false
				}
			}
		}
		return true
	}, "the members did not exchange their times and token keys")

	st, err := auth.Load(1, map[string][]byte{
		"meta": []byte(`{"enabled":true,"revision":5}`), "secret": []byte("secret"), "user/alice": []byte(`{"name":"alice","since":2}`),
	})
	require.NoError(t, err)
	tokens := map[*node]auth.Tokens{}
	for _, n := range c.nodes {
		newTokens, err := auth.NewTokensFactory(auth.TokenConfig{Spec: "simple", Clock: clocks[n.name]})
		require.NoError(t, err)
		tokens[n] = newTokens(n.id(), n)
	}
	for _, n := range c.nodes {
		token, err := tokens[n].Issue(st, "alice")
		require.NoError(t, err)
		for _, other := range c.nodes {
			who, ok := tokens[other].Verify(st, token)
			require.True(t, ok, "%s rejected a token of %s", other.name, n.name)
			require.Equal(t, "alice", who.User)
		}
	}
}
