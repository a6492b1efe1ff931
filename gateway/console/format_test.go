package console

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Text stays text if the cut falls inside a character.
func TestShortenInsideCharacter(t *testing.T) {
	require.Equal(t, "a"+strings.Repeat("é", 29)+"…", shorten([]byte("a"+strings.Repeat("é", 40))))
}

// The store may hold the Secrets of several clusters, each below its own --etcd-prefix.
func TestSummaryHidesSecrets(t *testing.T) {
	c := &console{Config: Config{Prefix: "/registry"}}
	for key, want := range map[string]string{
		"/registry/secrets/shop/s": "no object", "/other/secrets/shop/s": "no object", "/registry/configmaps/secrets/c": "hunter2",
	} {
		require.Equal(t, want, c.summarizeValue([]byte(key), []byte("hunter2")), key)
	}
}
