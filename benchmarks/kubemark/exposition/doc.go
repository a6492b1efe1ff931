// Package exposition computes counts and durations between two scrapes of Prometheus metrics. It has no state.
package exposition
