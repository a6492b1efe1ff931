//go:build linux

package crowds

import (
	"cmp"
	"math"
	"regexp"
	"slices"
	"time"
)

// The cluster goes at the pace of a quorum. So two things cannot be held, and docs/overload.md states them:
//
//  1. A laggard is a member whose disks are slower than those of a quorum, or hang while a quorum works. It falls behind,
//     and its own clients wait. So the bystander does not call it. It must still keep its memory limit, and recover.
//  2. A leader that is a laggard can be replaced. The writes that it has in flight then have an unknown outcome.

// replacedLeader matches the errors of such writes.
var replacedLeader = regexp.MustCompile(`leader changed|previous leader failure`)

// megabytesPerSecond returns the rate of writes that the disks can carry.
func (m memberDisks) megabytesPerSecond() float64 {
	rate := math.Inf(1)
	for _, p := range m.all() {
		if p.megabytesPerSecond > 0 {
			rate = min(rate, float64(p.megabytesPerSecond))
		}
	}
	if m.log == nil {
		return rate / 2
	}
	return rate
}

// hangsAlone reports whether a disk of the member hangs while the bystander must be served.
func (d *draw) hangsAlone(m memberDisks) bool {
	for _, p := range m.all() {
		for at := p.hangFrom; at < p.hangFrom+p.hangDuration; at += time.Second {
			if !d.excuses(at, at) {
				return true
			}
		}
	}
	return false
}

// isLaggard reports whether the member with the given index is a laggard.
func (d *draw) isLaggard(i int) bool {
	m := d.members[i]
	if d.hangsAlone(m) {
		return true
	}
	sorted := slices.SortedFunc(slices.Values(d.members), func(a, b memberDisks) int {
		return cmp.Compare(a.megabytesPerSecond(), b.megabytesPerSecond())
	})
	return m.megabytesPerSecond() < sorted[len(sorted)/2].megabytesPerSecond()
}

// withoutLaggards returns the endpoints of the other members, or all if there is none.
func (d *draw) withoutLaggards(endpoints []string) []string {
	var others []string
	for i, endpoint := range endpoints {
		if !d.isLaggard(i) {
			others = append(others, endpoint)
		}
	}
	if len(others) == 0 {
		return endpoints
	}
	return others
}

// mayReplaceLeader reports whether a call may fail with the given error, because a laggard has led.
func (d *draw) mayReplaceLeader(failure string) bool {
	for i := range d.members {
		if d.isLaggard(i) {
			return replacedLeader.MatchString(failure)
		}
	}
	return false
}
