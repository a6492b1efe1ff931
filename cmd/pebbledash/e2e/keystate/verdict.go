package keystate

import (
	"fmt"
	"slices"
	"sync"
)

const maxLines = 20

// Verdict collects the violations that are found during a test. Its zero value is ready to use, and it is safe for
// concurrent use.
type Verdict struct {
	mu     sync.Mutex // guards the fields below
	lines  []string   // the first maxLines violations
	count  int
	failed chan struct{} // closed at the first violation; created on first use
}

// Violation records a violation.
func (v *Verdict) Violation(format string, args ...any) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.count++; v.count == 1 {
		close(v.failedLocked())
	}
	if len(v.lines) < maxLines {
		v.lines = append(v.lines, fmt.Sprintf(format, args...))
	}
}

// Violations returns the number of violations, and the messages of the first maxLines violations.
func (v *Verdict) Violations() (int, []string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.count, slices.Clone(v.lines)
}

// Violated returns a channel that is closed at the first violation.
func (v *Verdict) Violated() <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.failedLocked()
}

func (v *Verdict) failedLocked() chan struct{} {
	if v.failed == nil {
		v.failed = make(chan struct{})
	}
	return v.failed
}

const maxDifferences = 3

// Difference describes the first few differences between two lists.
func Difference[T comparable](want, got []T, show func(T) string) string {
	s := fmt.Sprintf("%d, want %d", len(got), len(want))
	shown := 0
	for i := range max(len(want), len(got)) {
		a := "nothing"
		b := "nothing"
		if i < len(want) {
			a = show(want[i])
		}
		if i < len(got) {
			b = show(got[i])
		}
		if i < len(want) && i < len(got) && want[i] == got[i] {
			continue
		}
		if shown++; shown > maxDifferences {
			return s + "; ..."
		}
		s += fmt.Sprintf("; [%d] is %s, want %s", i, b, a)
	}
	return s
}
