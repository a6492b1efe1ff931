// Package loopback connects a gRPC server to itself, in memory. The gateway serves some requests with
// calls to itself: JSON, locks, elections, and logins over HTTP. These calls pass the same
// interceptors, limits and metrics as those of clients.
//
// # Invariants
//
//  1. There are two connections: [Loopback.Trusted] and [Loopback.Untrusted]. Clients control the metadata
//     on the untrusted connection. So only a call on the trusted connection can act for another caller, and
//     only while that caller's own call lasts.
//  2. A connection is made at its first use, and never after [Loopback.Shutdown].
//
// All methods may be called concurrently.
package loopback
