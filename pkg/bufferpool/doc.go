// Package bufferpool recycles the byte buffers of network messages, for the gateway and for storage/peer. Unlike gRPC's
// own pool, it does not zero the buffers. Zeroing a large buffer costs more than allocating one.
//
// All methods may be called concurrently.
package bufferpool
