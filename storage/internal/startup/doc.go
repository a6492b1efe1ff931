// Package startup decides how a member starts. [Next] names one step for the state of the data directory, the flags and
// the other members. storage/internal/bootstrap carries the step out, surveys the directory again, and asks for the next.
// "The states of a start" in docs/protocol.md lists the states.
//
// # Files
//
//	situation.go   what a decision depends on, and the steps
//	next.go        Next, and the decisions for a member with data
//	empty.go       the decisions for an empty directory
//	join.go        the same with --join
//	unfit.go       the decisions for a member that cannot run on its files
//	places.go      tells a lost disk from a wrong flag or a missing mount
//	peerstates.go  sums up the other members' answers
//	advice.go      the advice that depends on those answers
//	judge.go       the decisions for a member that is already open
//	succession.go  keeps a cluster that is restored on one member apart from all others
//
// # Invariants
//
//  1. Its functions are pure: they read no file and no clock, and call no member.
//  2. No step deletes the only copy of any data. A file that may be another member's is not even moved.
//  3. A file that is unreadable, or an answer that is unclear, permits no step that its content could forbid.
//  4. A verdict ends with the files that it is about, or with their cluster.
//  5. A text advises --force-new-cluster only if the answers show that the quorum is lost.
//  6. A member's own files start anywhere. A member without them is repaired only where it is known to belong.
package startup
