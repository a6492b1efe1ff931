// Package replica holds a member's [Replica] of each group, and answers the other parts' questions about the whole
// [Set].
//
// # Invariants
//
//  1. storage/member fills the Set before it starts a group, and never changes it afterwards.
//
// All methods may be called concurrently.
package replica
