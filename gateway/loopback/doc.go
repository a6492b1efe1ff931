// Package loopback connects a gRPC server to itself, in memory. The gateway serves some requests by calling itself:
// JSON, locks, elections, and logins over HTTP. These calls go through the same interceptors, limits and metrics as
// calls from clients.
//
// # Invariants
//
//  1. There are two connections: [Loopback.Trusted] and [Loopback.Untrusted]. A call on the trusted connection can
//     impersonate a client, but only while that client's own call is running. A call on the untrusted connection
//     never impersonates a client: its metadata comes from a client, which could forge another client's caller ID.
//  2. A connection is made at its first use, and never after [Loopback.Shutdown].
//
// All methods may be called concurrently.
package loopback
