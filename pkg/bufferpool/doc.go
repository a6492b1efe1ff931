// Package bufferpool recycles the byte buffers of network messages, for the gateway and for storage/peer. Unlike gRPC's
// own pool, it does not zero the buffers, because zeroing large buffers is slow.
//
// All methods may be called concurrently.
package bufferpool
