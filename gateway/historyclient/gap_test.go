package historyclient

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/historypb"
)

func TestPeriod(t *testing.T) {
	gaps := []*historypb.Gap{{From: 10, To: 20, FromTime: 1000, ToTime: 2000}}
	for _, tc := range []struct {
		name                           string
		from, to, fromMillis, toMillis int64
		isTouched, isRefused           bool
	}{
		{name: "before", from: 5, to: 10},
		{name: "after", from: 20, to: 25},
		{name: "across", from: 10, to: 20, isTouched: true},
		{name: "from its first revision", from: 11, to: 25, isTouched: true, isRefused: true},
		{name: "to its last revision", from: 5, to: 19, isTouched: true, isRefused: true},
		{name: "at the time of the revision before", from: 10, to: 10, fromMillis: 1000, toMillis: 1000},
		{name: "from a time in the outage", from: 10, to: 25, fromMillis: 1001, isTouched: true, isRefused: true},
		{name: "to a time in the outage", from: 5, to: 10, toMillis: 1001, isTouched: true, isRefused: true},
		{name: "at the time of the revision after", from: 20, to: 20, fromMillis: 2000, toMillis: 2000},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := Period{
				Head: &historypb.Head{From: tc.from, To: tc.to, Gaps: gaps}, FromMillis: tc.fromMillis, ToMillis: tc.toMillis,
				FormatTime: func(millis int64) string { return fmt.Sprint(millis, " ms") },
			}
			require.Equal(t, tc.isTouched, len(p.Gaps()) == 1)
			if tc.isRefused {
				require.ErrorContains(t, p.CheckEnds(), "revision 10 (1000 ms) and revision 20 (2000 ms)")
			} else {
				require.NoError(t, p.CheckEnds())
			}
		})
	}
}
