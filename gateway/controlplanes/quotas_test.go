package controlplanes

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseQuotas(t *testing.T) {
	q, err := ParseQuotas(" 10, large/ # 2Ki ,/free#0")
	require.NoError(t, err)
	require.Equal(t, []int64{10, 2048, 0}, []int64{q.of("/any"), q.of("/large"), q.of("/free")})
	require.Len(t, q.Warnings(), 2)
	require.Contains(t, q.Warnings()[0], "as in 10Mi")
	require.Empty(t, Quotas{"": 1 << 20}.Warnings())
	for text, want := range map[string]string{"1Gx": "not a size", "-1": "not a size", "#1": "lacks a name", "/a#1,5Gi": "decimal point", "/*#1": "pattern"} {
		_, err := ParseQuotas(text)
		require.ErrorContains(t, err, want)
	}
}

func FuzzParseQuotas(f *testing.F) {
	f.Add("1,/a#2")
	f.Fuzz(func(t *testing.T, text string) {
		q, _ := ParseQuotas(text)
		for prefix, n := range q {
			require.False(t, n < 0 || prefix.IsPattern())
		}
	})
}
