package grpccodec

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/internal/pbencode"
)

// These are the protobuf tags of etcd's ResponseHeader.
const (
	respHeader   = 1<<3 | 2
	headCluster  = 1 << 3
	headMember   = 2 << 3
	headRevision = 3 << 3
	headTerm     = 4 << 3
)

// SizeHeader returns the encoded size of h.
func SizeHeader(h *pb.ResponseHeader) int {
	return pbencode.SizeNum(h.ClusterId) + pbencode.SizeNum(h.MemberId) + pbencode.SizeNum(uint64(h.Revision)) +
		pbencode.SizeNum(h.RaftTerm)
}

// AppendAnswerHeader appends h as the first field of a response, unless h is nil.
func AppendAnswerHeader(b []byte, h *pb.ResponseHeader) []byte {
	if h == nil {
		return b
	}
	b = append(b, respHeader, 0)
	start := len(b)
	b = pbencode.AppendNum(b, headCluster, h.ClusterId)
	b = pbencode.AppendNum(b, headMember, h.MemberId)
	b = pbencode.AppendNum(b, headRevision, uint64(h.Revision))
	b = pbencode.AppendNum(b, headTerm, h.RaftTerm)
	b[start-1] = byte(len(b) - start) // A header has at most 44 bytes, so its length fits into one byte.
	return b
}
