package options

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A list may span several lines, as in a YAML block.
func TestListOfSeveralLines(t *testing.T) {
	got, err := elementsOf("a,\nb, c\n")
	require.NoError(t, err)
	require.Equal(t, []string{"a", "b", "c"}, got)
}
