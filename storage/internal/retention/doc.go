// Package retention looks after the versions that a member keeps beyond compactions. [History] reads them from the
// state and from storage/history as one sequence, and a [Purger] erases their values. storage/member calls both.
//
// # Files
//
//	history.go  History: opens and removes the history, and reports its size
//	read.go     Versions, which reads from both the state and the history
//	window.go   one page of the result of Versions
//	extent.go   how far back the history is complete, and its gaps
//	time.go     converts between times and revisions
//	absences.go the times that a migration has not seen
//	planes.go   finds the control planes
//	purge.go    starts a purge, and reports each member's progress
//	purger.go   Purger: erases old values from this member's files
//	audit.go    opens the audit log, and shares it with the other members
//	metrics.go  the metrics of the history
//
// # Invariants
//
//  1. A member runs even if its history has failed.
//  2. A read that may have missed versions says so in its header, or fails.
//  3. Each step of a purge can be repeated after a crash.
//
// # Limitations
//
//   - A copy remembers 64 gaps, and its history begins after any older one. It remembers 256 absences, and refuses all
//     times between older ones too.
//   - After a copy crashes, up to a minute since its last change can become part of the absence.
//   - A member that carries out a purge late also erases the versions that were current at the purge, if they have
//     since been replaced and compacted.
//
// All methods but History.Close may be called concurrently, but each loop runs only once.
package retention
