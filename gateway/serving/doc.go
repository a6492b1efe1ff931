// Package serving provides TLS from files that may change, and the pages /flagz and /statusz. It
// wraps k8s.io/apiserver, which does most of the work.
//
// # Invariants
//
//  1. A file that cannot be loaded is logged, and does not replace the one in use.
//  2. Changed files do not close connections. New connections always use the newest files: where
//     client certificates are required, no TLS session is resumed.
//  3. A list of revoked certificates stays in force if its file becomes unreadable.
//
// The methods of a TLS may be called concurrently; call Run once.
package serving
