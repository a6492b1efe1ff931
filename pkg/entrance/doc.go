// Package entrance limits the connections of a server, so that silent connections cannot lock out real clients. A
// connection is pending until the server knows its protocol. A pending connection may be evicted to make room for a new
// one. No single address may use up the limit.
//
// All methods may be called concurrently.
package entrance
