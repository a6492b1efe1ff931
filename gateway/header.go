package gateway

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/internal/pbencode"
)

// header returns a new response header with the given revision. 0 means the store's current revision.
func (s *serviceBase) header(revision int64) *pb.ResponseHeader {
	h := new(pb.ResponseHeader)
	s.fillHeader(h, revision)
	return h
}

// fillHeader sets all fields of h. A revision of 0 means the current revision. Any other revision must come
// from the store's answer to the request, so that a header never shows a revision that clients cannot read yet.
func (s *serviceBase) fillHeader(h *pb.ResponseHeader, revision int64) {
	if revision == 0 {
		revision = s.store.Revision()
	}
	h.ClusterId, h.MemberId, h.Revision, h.RaftTerm = s.clusterID, s.memberID, revision, s.store.Term()
}

func sizeHeader(h *pb.ResponseHeader) int {
	return pbencode.SizeNum(h.ClusterId) + pbencode.SizeNum(h.MemberId) + pbencode.SizeNum(uint64(h.Revision)) +
		pbencode.SizeNum(h.RaftTerm)
}

func appendAnswerHeader(b []byte, h *pb.ResponseHeader) []byte {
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
