package service

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/internal/loopback"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
)

// These are the numbers of copies that an answer has in memory at its peak.
const (
	// RangeCopies is for Range, whose encoding refers to the values.
	RangeCopies = 1
	// EncodedCopies is for all other methods.
	EncodedCopies = 2
	// CompressedCopies includes the compressor's growing buffer.
	CompressedCopies = 4
	// ForwardedCopies includes the message to the other member.
	ForwardedCopies = 4
	// JSONCopies includes both ends of the loopback connection, and the growing text.
	JSONCopies = 8
)

// CopiesOf returns the number of copies of the answer to req.
func CopiesOf(ctx context.Context, req any) int {
	if !transport.CanSendLong(ctx) {
		switch {
		case loopback.IsUntrusted(ctx):
			return JSONCopies
		case transport.Serves(ctx):
			return CompressedCopies
		case loopback.Serves(ctx):
			return EncodedCopies
		}
	}
	switch req.(type) {
	case *pb.RangeRequest, *pb.WatchRequest:
		return RangeCopies
	}
	return EncodedCopies
}
