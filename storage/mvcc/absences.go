package mvcc

import (
	"fmt"
	"time"
)

// An Absence is a period in which a mirror or a migration has not kept up with its source. The revisions in (From, To] were
// made at unknown times within it. Their timestamps only tell when they were copied.
//
// Its JSON is part of the file format, and should not be changed.
type Absence struct {
	// From is the source's revision at FromTime. It is 0 for the time before the first copy, which has no beginning.
	// FromTime is then when that copy began.
	From     int64     `json:"from"`
	FromTime time.Time `json:"from_time"`
	// To is the source's revision at ToTime. It is 0 while the absence lasts.
	To     int64     `json:"to,omitempty"`
	ToTime time.Time `json:"to_time,omitzero"`
}

// IsOpen reports whether the absence lasts.
func (a Absence) IsOpen() bool { return a.To == 0 }

// Absences holds absences, oldest first.
type Absences []Absence

// Hiding returns the absence in which a revision was made. ok is false if its timestamp is true.
func (all Absences) Hiding(rev int64) (_ Absence, ok bool) {
	for _, a := range all {
		if a.From < rev && (a.IsOpen() || rev <= a.To) {
			return a, true
		}
	}
	return Absence{}, false
}

// Check returns an [UnseenError] if t lies in an absence.
func (all Absences) Check(t time.Time) error {
	for _, a := range all {
		if (a.From == 0 || t.After(a.FromTime)) && (a.IsOpen() || t.Before(a.ToTime)) {
			return UnseenError{a}
		}
	}
	return nil
}

// Correct takes the revision that the timestamps give for t, and moves it to the right side of each absence.
//
// REQUIRES: Check accepts t.
func (all Absences) Correct(rev int64, t time.Time) int64 {
	for _, a := range all {
		if !a.IsOpen() && !t.Before(a.ToTime) {
			rev = max(rev, a.To)
		} else {
			rev = min(rev, a.From)
		}
	}
	return rev
}

// An UnseenError refuses a time in an absence.
type UnseenError struct{ Absence }

func (e UnseenError) Error() string {
	// A rounded time might lie in the absence again.
	const layout = "2006-01-02T15:04:05.000Z"
	const cause = "the mirror or migration was not in step with its source at that time, so the state then is unknown; "
	before := fmt.Sprintf("revision %d (%s)", e.From, e.FromTime.UTC().Format(layout))
	after := fmt.Sprintf("revision %d (%s)", e.To, e.ToTime.UTC().Format(layout))
	switch {
	case e.From == 0 && e.IsOpen():
		return cause + "it had never been in step, so give a revision"
	case e.From == 0:
		return cause + "the first known moment is " + after + "; for an earlier one, give a revision"
	case e.IsOpen():
		return cause + "the nearest known moment is " + before
	}
	return cause + "the nearest known moments are " + before + " and " + after
}
