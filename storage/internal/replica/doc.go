// Package replica opens a member's [Replica] of each group, and answers the other parts' questions about the whole
// [Set].
//
// # Invariants
//
//  1. The Set does not change after [Set.OpenGroups].
//  2. Compactions take effect in the stores only when a caller says so (mvcc.Store.DeferCompactions).
//
// After OpenGroups, all methods may be called concurrently.
package replica
