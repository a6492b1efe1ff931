// Package httpaccess keeps untrusted websites from reaching a member through a user's browser. etcd has the same
// protection.
//
// The package checks the origin of each request (--cors). Without TLS it also checks the host name (--host-whitelist),
// to prevent DNS rebinding.
//
// Package gateway applies a [Policy] to the client ports. Authentication is in gateway/internal/users.
//
// All methods may be called concurrently.
package httpaccess
