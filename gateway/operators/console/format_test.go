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
