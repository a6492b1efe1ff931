package bootstrap

import (
	"context"
	"encoding/json"
	"slices"
	"sync"

	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// maxSummonerURLs limits the URLs that a responder collects.
const maxSummonerURLs = 64

// A responder answers at the peer URLs of a member that takes no part in raft. It admits and dials nobody, so only anonymous
// calls reach it, and the embedded Handler is never used.
type responder struct {
	peer.Handler
	transport *peer.Transport
	serving   sync.WaitGroup
	ownURLs   []string

	mu          sync.Mutex // guards the fields below; commit runs under it
	status      peerapi.RepairStatus
	description peerapi.Description
	// urls holds the peer URLs of the clusters that have summoned this member.
	urls []string
	// newID is the ID that the member is asking for, or 0. commit durably gives up the old one, with the result commitErr.
	newID     uint64
	commit    func() error
	commitErr error
}

func (r *responder) isOpen() bool { return r.transport != nil }

func (r *responder) open(ownURLs []string, cfg peer.Config) {
	cfg.Handler = r
	r.ownURLs = ownURLs
	r.transport = peer.New(cfg)
	r.serving.Go(func() { _ = r.transport.Serve() }) // The others' refusal reports a failure.
}

func (r *responder) close() {
	if r.isOpen() {
		r.transport.Close()
		r.serving.Wait()
	}
}

func (r *responder) post(status peerapi.RepairStatus, description peerapi.Description) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.status = status
	r.description = description
}

func (r *responder) summoners() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.urls)
}

// expect makes the responder confirm a request for the given ID, until endExpecting is called.
func (r *responder) expect(newID uint64, commit func() error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.newID = newID
	r.commit = commit
	r.commitErr = nil
}

func (r *responder) endExpecting() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.newID = 0
	return r.commitErr
}

// Admit implements peer.Handler.
func (*responder) Admit(uint64) error { return peerapi.ErrUnderRepair }

// Call implements peer.Handler.
func (r *responder) Call(_ context.Context, _ uint64, method byte, payload []byte) ([]byte, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch method {
	case peerapi.MethodJoin:
		if _, err := peerapi.DecodeQuestion(payload); err == nil {
			return peerapi.Encode(r.description), nil
		}
	case peerapi.MethodSummon:
		var s peerapi.Summons
		if json.Unmarshal(payload, &s) == nil && s.Cluster.Has(r.ownURLs) {
			for _, u := range s.Cluster.URLsExcept(0) {
				if !slices.Contains(r.urls, u) && len(r.urls) < maxSummonerURLs {
					r.urls = append(r.urls, u)
				}
			}
		}
		return peerapi.Encode(r.status), nil
	case peerapi.MethodConfirmReplace:
		var id uint64
		if json.Unmarshal(payload, &id) == nil && id != 0 && id == r.newID {
			r.commitErr = r.commit()
			return nil, r.commitErr
		}
	}
	return nil, peerapi.ErrUnderRepair
}
