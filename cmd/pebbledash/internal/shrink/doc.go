// Package shrink removes members from a running cluster before their processes are stopped. "pebbledash members shrink"
// and "pebbledash members retire" call it.
//
// Invariants:
//
//  1. [Step] removes a voter only while every voter that stays answers and has a leader. [Retirement.Finish] removes one
//     only while a majority of them does. If the answering member does not tell its view, that holds only for a voter that
//     serves at its client URLs.
//  2. Each step starts from the cluster's current members, so it may be repeated or interrupted.
package shrink
