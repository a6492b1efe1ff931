// Package membership knows the cluster's members, and changes them. storage/member reloads the [Roster] when a group
// has changed, and passes requests to [Reconfig] and [Permits].
//
// # Invariants
//
//  1. Only the sequencer changes the members of a running cluster, one change at a time. It answers the request once
//     all groups have made the change.
//  2. A member makes a removal durable in its own state before it refuses connections from the removed member.
//
// All methods may be called concurrently, but each loop runs only once.
package membership
