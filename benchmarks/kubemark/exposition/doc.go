// Package exposition parses Prometheus' text format, far enough to compute counts and durations
// between two scrapes. It has no state.
package exposition
