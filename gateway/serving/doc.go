// Package serving provides TLS from files that may change, and the pages /flagz and /statusz. It
// wraps k8s.io/apiserver, which does most of the work.
//
// # Invariants
//
//  1. A file that cannot be loaded is logged, and does not replace the one in use.
//  2. A change to a file closes no connection. New connections always use the newest loaded files. If client
//     certificates are required, TLS sessions are not resumed, because a resumed session would not be checked
//     against a new CA file.
//  3. A list of revoked certificates stays in force if its file becomes unreadable.
//
// The methods of the type [TLS] may be called concurrently. Call [TLS.Run] only once.
package serving
