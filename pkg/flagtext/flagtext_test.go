package flagtext

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The table of forms is in cmd/pebbledash/internal/cli, where it runs against each flag.

func FuzzParseDuration(f *testing.F) {
	for _, seed := range []string{"7d", "1d12h", "1.5 hours", "-1s", "3M", "1e9h", "99999999w"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		d, err := ParseDuration(text)
		if want, goErr := time.ParseDuration(text); goErr == nil {
			require.NoError(t, err)
			require.Equal(t, want, d, "what Go reads keeps its meaning")
		} else if !strings.Contains(text, "-") {
			require.GreaterOrEqual(t, d, time.Duration(0))
		}
	})
}

func FuzzParseItems(f *testing.F) {
	for _, seed := range []string{"24h,secrets#0", "/shop#1,5Gi", "a=1;b#2\n", "#", "pods#1,3scale.net/apis#2"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		items, err := ParseItems(text)
		if err != nil {
			return
		}
		var texts []string
		for _, item := range items {
			texts = append(texts, item.Text)
		}
		again, err := ParseItems(strings.Join(texts, ", "))
		require.NoError(t, err)
		require.Equal(t, items, again)
	})
}

func TestWarningsOfSizes(t *testing.T) {
	require.Len(t, WarningsOfSizes("/shop#0,5Gi"), 1)
	for _, text := range []string{"5Gi,/shop#0", "/shop#0, 5Gi", "/shop#0,/mail#5Gi", "/shop#0.5Gi"} {
		require.Empty(t, WarningsOfSizes(text), text)
	}
}
