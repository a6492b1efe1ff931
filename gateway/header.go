package gateway

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/pbencode"
)

// headers fills in the response header of every answer.
type headers struct {
	clusterID, memberID uint64
	store               Store
}

func newHeaders(store Store) headers {
	st := store.Status()
	return headers{clusterID: st.ClusterID, memberID: st.MemberID, store: store}
}

// fill sets all fields of h, and returns h. A revision of 0 means the current revision. Any other revision must come
// from the store's answer to the request, so that a header never shows a revision that clients cannot read yet.
func (hs *headers) fill(h *pb.ResponseHeader, revision int64) *pb.ResponseHeader {
	if revision == 0 {
		revision = hs.store.Revision()
	}
	h.Revision = revision
	return hs.fillMember(h)
}

// fillMember sets all fields of h except the revision.
func (hs *headers) fillMember(h *pb.ResponseHeader) *pb.ResponseHeader {
	h.ClusterId = hs.clusterID
	h.MemberId = hs.memberID
	h.RaftTerm = hs.store.Term()
	return h
}

func sizeHeader(h *pb.ResponseHeader) int {
	return pbencode.SizeNum(h.ClusterId) + pbencode.SizeNum(h.MemberId) + pbencode.SizeNum(uint64(h.Revision)) +
		pbencode.SizeNum(h.RaftTerm)
}

func appendAnswerHeader(b []byte, h *pb.ResponseHeader) []byte {
	if h == nil {
		return b
	}
	b = pbencode.AppendHead(b, respHeader, sizeHeader(h))
	b = pbencode.AppendNum(b, headCluster, h.ClusterId)
	b = pbencode.AppendNum(b, headMember, h.MemberId)
	b = pbencode.AppendNum(b, headRevision, uint64(h.Revision))
	return pbencode.AppendNum(b, headTerm, h.RaftTerm)
}
