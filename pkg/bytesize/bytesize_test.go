package bytesize

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]int64{
		"0": 0, "0Gi": 0, " 17 ": 17, "2Gi": 2 << 30, "2GiB": 2 << 30, "2G": 2e9, "2 gb": 2e9, "1.5Mi": 3 << 19, "9223372036854775807": math.MaxInt64,
	} {
		got, err := Parse(text)
		require.NoError(t, err)
		require.Equal(t, want, got, text)
	}
	for _, text := range []string{"", "Gi", "-1", "-1Gi", "1,5G", "1.5", "0.0001k", "2Gigs", "8Ei", "99Ei", "9223372036854775808"} {
		_, err := Parse(text)
		require.ErrorContains(t, err, "2Gi,", text)
	}
}

func FuzzParse(f *testing.F) {
	f.Add("1.5GiB")
	f.Fuzz(func(t *testing.T, text string) {
		n, _ := Parse(text)
		require.GreaterOrEqual(t, n, int64(0))
	})
}
