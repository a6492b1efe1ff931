// Package loopback lets a gRPC server call itself, without a connection. The gateway serves some requests in this way:
// JSON, locks, elections, and logins over HTTP. These calls go through the same interceptors, limits and metrics as
// calls from clients.
//
// A unary call runs on the goroutine of its caller, and so does a stream that [Follow] reads. Messages are encoded and
// decoded, so the two sides share no memory.
//
// # Invariants
//
//  1. On the [Loopback.Trusted] connection, the server acts on behalf of the client whose context it passes. For
//     example, it writes a lock's key with the permissions of the client that called Lock.
//  2. JSON requests use the [Loopback.Untrusted] connection. A JSON client controls the metadata, but has no certificate
//     there, and cannot choose its address.
//  3. A handler sees no value of its caller's context, except the peer and the metadata. So it cannot reach the
//     caller's own stream or memory.
//  4. No response waits in a buffer. A handler's send ends when the caller has taken the message.
//
// All methods may be called concurrently, but services must be registered before the first call.
package loopback
