// Package link is how the parts of a member reach the other members. [Network] knows which are reachable, [Sequencer]
// calls the sequencer wherever it is, and [Promises] spreads the closed revision.
//
// # Invariants
//
//  1. A call that may have taken effect is repeated only if it is idempotent.
//  2. A member accepts a reply that its own term has confirmed only if it is still in that term ([Sequencer.Confirm]).
//
// All methods may be called concurrently.
package link
