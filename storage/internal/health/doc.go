// Package health detects that a group, the closed revision or the disk has stopped advancing. storage/member offers its
// checks to the gateway.
//
// # Invariants
//
//  1. A check calls no other member.
//
// One goroutine calls Tick. The other methods may be called concurrently.
package health
