// Package entrance bounds the connections of a server, so that silent connections keep nobody out.
// A connection is pending until the server knows its protocol. Until then it may be closed to make
// room for another. No address may take all the room.
//
// All methods may be called concurrently.
package entrance
