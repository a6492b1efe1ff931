// Package tokenkeys shares what members need to check each other's tokens: the signing keys in a [Ring], and the times
// in [Clocks]. storage/member calls it for the gateway.
//
// # Invariants
//
//  1. No key is written to disk.
//
// All methods may be called concurrently, but each loop runs only once.
package tokenkeys
