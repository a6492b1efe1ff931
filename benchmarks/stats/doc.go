// Package stats computes the median and the spread of repeated measurements. It has no state.
package stats
