// Package bufferpool recycles the byte buffers of network messages, for the gateway and for
// storage/peer. Unlike gRPC's own pool it does not zero them, which for a large buffer costs more than
// allocating it.
//
// All methods may be called concurrently.
package bufferpool
