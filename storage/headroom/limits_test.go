package headroom

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseLimits(t *testing.T) {
	both := Limits{BytesPerSecond: 125e6, OperationsPerSecond: 3000}
	for text, want := range map[string]Limits{
		"":                        {},
		" None\n":                 {IsNone: true},
		"125MB/s,3000iops":        both,
		" 3000 IOPS, 125 MB/s,\r": both,
		"125MBps;3000Iops":        both,
		"125MiB/s":                {BytesPerSecond: 125 << 20},
		"1.5GB/s":                 {BytesPerSecond: 1.5e9},
		"500iops":                 {OperationsPerSecond: 500},
	} {
		got, err := ParseLimits(text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
	for text, want := range map[string]string{
		"125":              "is not a limit",
		"125MB":            "is not a limit",
		"none,500iops":     "by itself",
		"-5iops":           "too low",
		"125/s":            "too low",
		"125Mb/s":          "bits or bytes",
		"125Mbps":          "bits or bytes",
		"1,5GB/s":          "decimal point",
		"3,000iops":        "between thousands",
		"10MB/s,20MB/s":    "second limit",
		"500iops,500 iops": "second limit",
	} {
		_, err := ParseLimits(text)
		require.ErrorContains(t, err, want, text)
	}
}

func TestLowerLimits(t *testing.T) {
	both := Limits{BytesPerSecond: 125e6, OperationsPerSecond: 3000}
	require.Equal(t, Limits{BytesPerSecond: 10e6, OperationsPerSecond: 3000}, both.Lower(Limits{BytesPerSecond: 10e6}))
	require.Equal(t, both, Limits{}.Lower(both))
}

// FuzzParseLimits checks that any accepted text gives usable limits, which read the same when they are written out.
func FuzzParseLimits(f *testing.F) {
	f.Add("125MB/s,3000iops")
	f.Add("none")
	f.Fuzz(func(t *testing.T, text string) {
		l, err := ParseLimits(text)
		if err != nil || l.IsNone {
			require.Zero(t, l.BytesPerSecond+l.OperationsPerSecond)
			return
		}
		var plain string
		if l.BytesPerSecond != 0 {
			plain = fmt.Sprintf("%d/s, ", l.BytesPerSecond)
		}
		if l.OperationsPerSecond != 0 {
			plain += fmt.Sprintf("%diops", l.OperationsPerSecond)
		}
		again, err := ParseLimits(plain)
		require.NoError(t, err)
		require.Equal(t, l, again)
	})
}
