package member

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/pebbledash/pebbledash/storage/peer"
)

// errUnderRepair is the answer of a member that waits for its repair.
var errUnderRepair = errors.New("member: this member is being repaired")

// listen answers at the member's peer URLs until stop is called. The member takes no part in raft.
func (r *repairer) listen() (stop func()) {
	t := peer.New(peer.Config{
		ClusterID: r.id.ClusterID, MemberID: r.record.Verdict.OldID, Handler: repairHandler{repairer: r},
		Listeners: r.cfg.PeerListeners, Dial: r.cfg.dialConfig(), Clock: r.cfg.Clock, Logger: r.cfg.Logger,
	})
	served := startTask(t.Serve)
	return func() {
		t.Close()
		<-served.done
	}
}

// repairHandler is the peer.Handler of a member under repair. It admits and dials nobody, so only anonymous calls reach
// it, and the embedded Handler is never used.
type repairHandler struct {
	peer.Handler
	repairer *repairer
}

// Admit implements peer.Handler.
func (repairHandler) Admit(uint64) error { return toRemote(errUnderRepair) }

// Call implements peer.Handler.
func (h repairHandler) Call(_ context.Context, _ uint64, method byte, payload []byte) ([]byte, error) {
	r := h.repairer
	switch method {
	case methodSummon:
		var s summons
		if json.Unmarshal(payload, &s) == nil && s.Cluster.has(r.cfg.ownPeerURLs()) {
			r.addPeers(s.Cluster.peerURLsExcept(0))
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		return mustJSON(r.status), nil
	case methodConfirmReplace:
		var id uint64
		r.mu.Lock()
		defer r.mu.Unlock()
		if json.Unmarshal(payload, &id) == nil && id != 0 && id == r.newID {
			return nil, r.commitLocked(id)
		}
	}
	return nil, toRemote(errUnderRepair)
}
