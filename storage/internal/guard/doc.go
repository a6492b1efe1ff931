// Package guard keeps an open member from doing harm with data that is damaged, rolled back or lost. storage/member calls it.
//
// The [Gate] keeps the member out of raft until its peers vouch for its log. The [Patrol] reads all files in the
// background. The [Ledger] stores the verdict with which a repair begins, and the [Recovery] finishes a repair. "Damage and
// repair" in docs/protocol.md explains why this is safe.
//
// # Invariants
//
//  1. A member that may have forgotten an entry or a vote does not help to elect a leader that lacks a committed entry.
//  2. Damage that no request reads stops a member with peers only once they can repair it.
//  3. Old files are deleted for their age only after the member has caught up.
//
// All methods may be called concurrently, except for [Gate.Close].
package guard
