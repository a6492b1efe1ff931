// Package grpccodec is the gateway's gRPC codec. It decodes the most common requests without a copy, and encodes short
// responses and lists by hand.
//
// # Invariants
//
//  1. A message has the same content as with the generic protobuf code, unless it is a transaction beyond the limits
//     (decode_txn.go).
//
// A Codec may be used concurrently. A ListPart belongs to one goroutine.
package grpccodec
