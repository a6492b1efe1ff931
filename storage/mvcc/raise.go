package mvcc

import "time"

// revisionsPerEra is the count that the clock of RevisionAbove reaches in the year 2286. Nine eras fit below 2^53, up to which
// JSON's numbers are exact.
const revisionsPerEra = 1e15

// RevisionAbove returns the revision at which a store continues after it has lost an unknown number of writes. floor is the
// greatest revision that is known to have been given.
//
// The result is the Unix time in units of 10 µs. No cluster counts that fast, so it also exceeds the unknown revisions, even
// those after an earlier loss. If floor is ahead of the clock, whole eras are added. Later results then still exceed earlier ones.
func RevisionAbove(floor int64, now time.Time) int64 {
	revision := floor - floor%revisionsPerEra + max(now.UnixMicro()/10, 0)%revisionsPerEra
	if revision <= floor {
		revision += revisionsPerEra
	}
	return revision
}
