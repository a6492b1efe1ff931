package history_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/route"
)

// TestTrimsTakeFromLargestPlanes lets two control planes and some foreign keys exceed a limit, beside a quiet one.
func TestTrimsTakeFromLargestPlanes(t *testing.T) {
	const maxBytes = 400 << 10
	first := seeds.First()
	for seed := first; seed < first+2; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Logf("PEBBLEDASH_SEED=%d go test ./storage/history -run TestTrimsTakeFromLargestPlanes/^%[1]d$", seed)
			h := newTimeline(seed)
			folders := []string{"/a/pods/", "/z/pods/", "/quiet/pods/"}
			m := newMember(t, h, func(cfg *history.Config) {
				if seed%2 == 0 {
					cfg.Limits.MaxBytes = maxBytes
					folders = append([]string{"foreign/"}, folders...)
				} else {
					cfg.Resources["pods"] = history.Limits{Retention: day, MaxBytes: maxBytes}
				}
				cfg.Planes = route.NewPlanes("/*")
				for _, folder := range folders {
					cfg.Planes.Observe([]byte(folder))
				}
			})
			for round := range 12 {
				h.write(time.Second, "/quiet/pods/p")
				pause := []time.Duration{100 * time.Millisecond, 10 * time.Second}[h.rng.IntN(2)]
				for range 80 + h.rng.IntN(120) {
					h.writeValue(pause, func() string { return h.randomDigits(4000) }, fmt.Sprint(folders[round%(len(folders)-1)], h.rng.IntN(5)))
				}
				m.scrubAll()
				require.NoError(t, m.history.Trim(&countdownContext{t.Context(), 100_000}))
				used, err := m.history.DiskUsage()
				require.NoError(t, err)
				require.LessOrEqual(t, used, uint64(maxBytes*11/10))
				if round > 3 {
					require.Greater(t, used, uint64(maxBytes/10))
				}
				if h.rng.IntN(3) == 0 {
					require.NoError(t, m.state.Flush())
					m.close()
					m.open()
				}
				for _, folder := range folders {
					since, _ := m.history.Since(prefix(folder))
					require.Subset(t, m.read(prefix(folder), time.Time{}, farFuture, true), h.want(func(v *version) bool {
						return strings.HasPrefix(v.key, folder) && v.obsoleteAt().After(since)
					}), folder)
				}
			}
			for _, folder := range folders {
				since, _ := m.history.Since(prefix(folder))
				require.Equal(t, folder == "/quiet/pods/", since.IsZero(), folder)
			}
		})
	}
}
