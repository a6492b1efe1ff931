// Package stall ends calls whose clients have stopped reading or sending. A list, a backup or a large watch response
// pins memory or an old state of the store, so the server limits how long it waits for the client. Package gateway and
// the Watch service use it.
//
// # Invariants
//
//  1. A client that passes a message within each [Credit] never uses up its time budget.
//  2. The [Monitor] counts each call that a guard ends because its client is too slow.
//
// A Monitor may be used concurrently. A [Guard] or a [Stream] belongs to the goroutine of its call's handler.
package stall
