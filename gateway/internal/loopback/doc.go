// Package loopback connects a gRPC server to itself, in memory. The gateway serves some requests by calling itself:
// JSON, locks, elections, and logins over HTTP. These calls go through the same interceptors, limits and metrics as
// calls from clients.
//
// # Invariants
//
//  1. On the [Loopback.Trusted] connection, the server can act on behalf of a client. For example, it writes a lock's
//     key with the permissions of the client that called Lock. The server names the client by a temporary ID in the
//     gRPC metadata. The ID expires when the client's call ends.
//  2. JSON requests use the [Loopback.Untrusted] connection, where these IDs are ignored. A JSON client controls the
//     metadata, and could otherwise pose as another client.
//  3. A connection is made at its first use, and never after [Loopback.Shutdown].
//
// All methods may be called concurrently.
package loopback
