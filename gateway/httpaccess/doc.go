// Package httpaccess protects the HTTP pages of a member from foreign web pages in a user's browser, as
// etcd does. It checks the origin of a request (--cors). Without TLS it also checks the host name
// (--host-whitelist), because a web page can point its own name at the member (DNS rebinding).
//
// Package gateway applies a [Policy] to the client ports. Authentication is in gateway/users.
//
// All methods may be called concurrently.
package httpaccess
