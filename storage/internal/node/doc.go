// Package node has what all parts of a running member share: its identity, its timeouts, its workers, and its failure. A
// [Notifier] wakes the goroutines that wait for a change in a part.
//
// # Invariants
//
//  1. The first failure stops the member. Later ones are ignored.
//  2. A goroutine uses the databases only inside Env.Run or Env.Go, or after Env.Hold.
//
// All methods but Env.Identify may be called concurrently.
package node
