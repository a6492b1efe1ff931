// Package entrance limits the connections of a server, so that silent connections cannot lock out real clients. A
// connection is pending until the server knows its protocol. A pending connection may be evicted to make room for a new
// one. No single address may use up the limit.
//
//	limiter.go   the Limiter of the client and peer ports, and the Slot of one connection
//	listener.go  detection of connections that have sent no data
//	http.go      the HTTPLimiter of the metrics and operators' ports, which closes an old connection at its limit
//	wrapper.go   a base for types that wrap a connection
//
// All methods may be called concurrently.
package entrance
