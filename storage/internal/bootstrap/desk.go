package bootstrap

import (
	"context"
	"encoding/json"
	"slices"
	"sync"

	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// maxSummonerURLs limits the URLs that a desk collects.
const maxSummonerURLs = 64

// A desk answers at the peer URLs of a member that takes no part in raft. It admits and dials nobody, so only anonymous
// calls reach it, and the embedded Handler is never used.
type desk struct {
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

func (d *desk) isOpen() bool { return d.transport != nil }

func (d *desk) open(ownURLs []string, cfg peer.Config) {
	cfg.Handler = d
	d.ownURLs = ownURLs
	d.transport = peer.New(cfg)
	d.serving.Go(func() { _ = d.transport.Serve() }) // The others' refusal reports a failure.
}

func (d *desk) close() {
	if d.isOpen() {
		d.transport.Close()
		d.serving.Wait()
	}
}

func (d *desk) post(status peerapi.RepairStatus, description peerapi.Description) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.status = status
	d.description = description
}

func (d *desk) summoners() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.urls)
}

// expect makes the desk confirm a request for the given ID, until endExpecting is called.
func (d *desk) expect(newID uint64, commit func() error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.newID = newID
	d.commit = commit
	d.commitErr = nil
}

func (d *desk) endExpecting() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.newID = 0
	return d.commitErr
}

// Admit implements peer.Handler.
func (*desk) Admit(uint64) error { return peerapi.ErrUnderRepair }

// Call implements peer.Handler.
func (d *desk) Call(_ context.Context, _ uint64, method byte, payload []byte) ([]byte, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch method {
	case peerapi.MethodJoin:
		if peerapi.DecodeQuestion(payload).ReadsStanding {
			return peerapi.Encode(d.description), nil
		}
	case peerapi.MethodSummon:
		var s peerapi.Summons
		if json.Unmarshal(payload, &s) == nil && s.Cluster.Has(d.ownURLs) {
			for _, u := range s.Cluster.URLsExcept(0) {
				if !slices.Contains(d.urls, u) && len(d.urls) < maxSummonerURLs {
					d.urls = append(d.urls, u)
				}
			}
		}
		return peerapi.Encode(d.status), nil
	case peerapi.MethodConfirmReplace:
		var id uint64
		if json.Unmarshal(payload, &id) == nil && id != 0 && id == d.newID {
			d.commitErr = d.commit()
			return nil, d.commitErr
		}
	}
	return nil, peerapi.ErrUnderRepair
}
