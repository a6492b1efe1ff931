// Package shrink removes members from a running cluster before their processes are stopped. "pebbledash members shrink"
// calls it.
//
// Invariants:
//
//  1. A voter is removed only while every voter that stays answers and has a leader.
//  2. Each step starts from the cluster's current members, so it may be repeated or interrupted.
package shrink
