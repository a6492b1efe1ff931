// Package loopback connects a gRPC server to itself, in memory. The gateway serves some requests by calling itself:
// JSON, locks, elections, and logins over HTTP. These calls go through the same interceptors, limits and metrics as
// calls from clients.
//
// # Invariants
//
//  1. A call on the [Loopback.Trusted] connection can act for a client, as locks do. An ID in the metadata names the
//     client, and is valid only while the client's own call runs. Logins over HTTP also use this connection, but pass
//     on only the client's address ([Loopback.FromAddress]).
//  2. The [Loopback.Untrusted] connection ignores such IDs. It carries JSON calls, whose metadata a client can forge.
//  3. A connection is made at its first use, and never after [Loopback.Shutdown].
//
// All methods may be called concurrently.
package loopback
