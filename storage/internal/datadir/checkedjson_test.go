package datadir

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// FuzzCheckedJSON checks that a flipped bit never yields another value.
func FuzzCheckedJSON(f *testing.F) {
	f.Add("cause", uint(90))
	f.Add(checksumKey, uint(250))
	f.Fuzz(func(t *testing.T, text string, bit uint) {
		type value struct{ Text string }
		_ = decodeChecked([]byte(text), new(value))
		want := value{strings.ToValidUTF8(text, "")}
		got := value{}
		content := encodeChecked(want)
		require.NoError(t, decodeChecked(content, &got))
		require.Equal(t, want, got)
		content[bit/8%uint(len(content))] ^= 1 << (bit % 8)
		if got := (value{}); decodeChecked(content, &got) == nil {
			require.Equal(t, want, got)
		}
	})
}
