// Package exposition parses a subset of Prometheus' text format. The subset is enough to compute counts and durations
// between two scrapes. The package has no state.
package exposition
