// Package node has what all parts of a running member share: its identity, its timeouts, its workers, and its failure.
//
// # Invariants
//
//  1. The first failure stops the member. Later ones are ignored.
//  2. A goroutine uses the databases only inside Env.Run or after Env.Hold, or if Env.Workers counts it.
//
// All methods may be called concurrently.
package node
