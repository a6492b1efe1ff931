package gateway

import pb "go.etcd.io/etcd/api/v3/etcdserverpb"

// headers fills the header of every answer.
type headers struct {
	clusterID, memberID uint64
	raft                raftStatus
	// revision returns the current revision, for answers that have none of their own.
	revision func() int64
}

func newHeaders(store Store) headers {
	st := store.Status()
	return headers{
		clusterID: st.ClusterID,
		memberID:  st.MemberID,
		raft:      raftStatusOf(store),
		revision:  store.Revision,
	}
}

// fill completes h, which may be part of a larger allocation. revision must come from the store's answer to
// this request, or be 0 for the current revision. Any other revision may not be safe to show to the client.
func (hs *headers) fill(h *pb.ResponseHeader, revision int64) *pb.ResponseHeader {
	if revision == 0 {
		revision = hs.revision()
	}
	h.Revision = revision
	return hs.fillMember(h)
}

// fillMember completes h except for the revision, which the answers of the Cluster service do not have.
func (hs *headers) fillMember(h *pb.ResponseHeader) *pb.ResponseHeader {
	h.ClusterId = hs.clusterID
	h.MemberId = hs.memberID
	h.RaftTerm = hs.raft.Term()
	return h
}

// header returns the header of an answer at revision; 0 is the store's
// current revision.
func (s *Server) header(revision int64) *pb.ResponseHeader {
	return s.headers.fill(new(pb.ResponseHeader), revision)
}
