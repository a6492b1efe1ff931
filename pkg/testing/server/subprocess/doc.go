// Package subprocess starts a program with a log file, and stops it. The conformance tests and the benchmarks use it.
//
// # Invariants
//
//  1. When Kill or Stop has succeeded, the process is gone and all its output is in the log.
//  2. A process from Start does not outlive its parent, even if the parent is killed (on Linux).
//
// A Process may be used by several goroutines at once.
package subprocess
