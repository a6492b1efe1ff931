// Package loopback connects a gRPC server to itself, in memory. The gateway serves some requests by calling itself:
// JSON, locks, elections, and logins over HTTP. These calls go through the same interceptors, limits and metrics as
// calls from clients.
//
// # Invariants
//
//  1. A call on the [Loopback.Trusted] connection can impersonate a client, by naming it with an ID in the metadata.
//     The ID is valid only while that client's own call is running. Locks, for example, use this connection.
//     Logins over HTTP use it too, but take only the client's address ([Loopback.FromAddress]).
//  2. The [Loopback.Untrusted] connection ignores such IDs. It carries JSON calls, whose metadata a client can forge.
//  3. A connection is made at its first use, and never after [Loopback.Shutdown].
//
// All methods may be called concurrently.
package loopback
