// Package tcpproxy forwards TCP connections, so that a test can cut them, delay them or send them elsewhere. TLS passes
// through unchanged. Servers are named by URLs, of which the proxy uses only the host and the port.
//
// All methods may be called concurrently.
package tcpproxy
