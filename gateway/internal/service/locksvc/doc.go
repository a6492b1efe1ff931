// Package locksvc implements the Lock and Election services, as clients of their own server (gateway/internal/loopback).
// Package gateway creates and registers the servers.
//
// A lock and an election are both a queue of keys below "name/", in the order of their creation. The oldest key holds
// the lock, or leads. The keys are those of package concurrency in etcd's client, so its users can share a queue with ours.
//
// # Invariants
//
//  1. Each step has the permissions of the caller.
//  2. A call that waits is one watch on its own goroutine. So the Watch service counts its memory, and ends it if there
//     are too many, if its client does not read, or if a right ends.
//  3. A call that waits holds no value but that of its own request, which its claim counts.
//  4. An observer that does not read holds no copy of its own of a long value, unless it uses compression or JSON (values.go).
//
// All methods may be called concurrently.
package locksvc
