// Package inspect reads the data directory of a stopped member: the state of its groups, the keys
// at a revision, and all versions of a key. It also checks the directory for damage. The commands
// verify, dump, history and groups use it.
//
// # Invariants
//
//  1. Nothing in the directory changes, except the times of the empty lock files. The databases are
//     opened read-only, on a file system that refuses writes.
//  2. The directory is locked meanwhile. No member can start in it, and the directory of a running
//     member is refused.
//  3. Memory holds only a few rows, and the part of the logs that is not in tables yet.
//
// The result is the state that a starting member finds, before it applies the log. After a crash
// the state may lack entries of the log ([Group.Unapplied]).
//
// A Dir is not safe for concurrent use.
package inspect
