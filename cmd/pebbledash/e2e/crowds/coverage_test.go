//go:build linux

package crowds

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSeedRepeatsDraw(t *testing.T) {
	for seed := range uint64(200) {
		first := newDraw(seed, nil)
		require.Equal(t, first, newDraw(seed, nil))
		require.NotEqual(t, newDraw(seed, nil).crowds, newDraw(seed+1, nil).crowds)
	}
}

func TestSixtyDrawsCoverAllDimensions(t *testing.T) {
	const draws = 60
	var text strings.Builder
	var total time.Duration
	for seed := range uint64(draws) {
		d := newDraw(seed+1, exclusions)
		text.WriteString(d.String() + "\n")
		total += d.length
		require.Contains(t, []int{2, 3}, len(d.crowds))
		for _, m := range d.members {
			for _, p := range m.all() {
				require.LessOrEqual(t, p.hangFrom+p.hangDuration, d.length)
			}
		}
	}
	require.Less(t, total/draws, time.Minute)
	for _, pattern := range []string{
		` 1 x `, ` 3 x `, ` 5 x `, `x 256 MiB`, `x 1024 MiB`, `: 20s,`, `: 4m0s,`, `, TLS`, `no TLS`,
		`a compaction every`, `no compactions`, `Secret of 200 KB`,
		`flags: none`, `mutating-requests-inflight=0`, `mutating-requests-inflight=200\b`,
		`max-requests-inflight`, `history=false`, `history-max-bytes`,
		`one disk quick`, `one disk 5 MB/s`, `one disk.*hung`,
		`data disk quick`, `data disk 5 MB/s`, `data disk 2 MB/s`, `data disk[^;\n]*hung`,
		`log disk quick`, `log disk 5 MB/s`, `log disk 2 MB/s`, `log disk.*hung`,
		`crowd-3`, `at m1 `, `at m2\+m3 `, `at m1\+m2\+m3\+m4\+m5 `,
		`puts of`, `transactions of`, `send \w+ of 1 KB`, `send \w+ of 1000 KB`, `writers.*after 1s`, `writers.*after 1m0s`,
		`gRPC.*with previous`, `gRPC.*without previous`, `JSON.*with previous`, `JSON.*without previous`,
		`listers.*gRPC.* list `, `listers.* stream `, `listers.*JSON`, `readers of snapshots`,
		string(readsQuickly), string(readsSlowly), string(readsNothing),
	} {
		assert.True(t, regexp.MustCompile(pattern).MatchString(text.String()), "no draw matches %q", pattern)
	}
}

func TestExclusionChangesOnlyItsDraws(t *testing.T) {
	five := exclusion{name: "five members", reason: "a test", matches: func(d *draw) bool { return len(d.members) == 5 }}
	for seed := range uint64(100) {
		before := newDraw(seed, nil)
		after := newDraw(seed, []exclusion{five})
		require.False(t, five.matches(after))
		if five.matches(before) {
			require.Contains(t, after.String(), five.name)
		} else {
			require.Equal(t, before, after)
		}
	}
}

func TestExcusedCalls(t *testing.T) {
	const s = time.Second
	quick := memberDisks{}
	slow := memberDisks{data: diskPlan{megabytesPerSecond: 5}}
	slowLog := memberDisks{log: &diskPlan{megabytesPerSecond: 2}}
	hung := memberDisks{data: diskPlan{hangFrom: 10 * s, hangDuration: 10 * s}}
	for _, c := range []struct {
		members  []memberDisks
		from, to time.Duration
		want     bool
	}{
		{[]memberDisks{slow}, 0, 30 * s, false},
		{[]memberDisks{slowLog}, 0, s, true},
		{[]memberDisks{hung}, 0, 9 * s, false},
		{[]memberDisks{hung}, 0, 10 * s, true},
		{[]memberDisks{hung}, 24 * s, 30 * s, true},
		{[]memberDisks{hung}, 26 * s, 30 * s, false},
		{[]memberDisks{hung, slow, quick}, 0, 30 * s, false},
		{[]memberDisks{hung, slowLog, quick}, 0, 9 * s, false},
		{[]memberDisks{hung, slowLog, quick}, 0, 30 * s, true},
	} {
		d := &draw{members: c.members, length: time.Minute}
		require.Equal(t, c.want, d.excuses(c.from, c.to), "%+v", c)
	}
}
