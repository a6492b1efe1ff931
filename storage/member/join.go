package member

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

func (h handler) serveJoin(ctx context.Context, payload []byte) ([]byte, error) {
	m := h.m
	if err := m.membership.awaitReplay(ctx); err != nil {
		return nil, toRemote(err)
	}
	answer := m.membership.describe()
	if q := peerapi.DecodeQuestion(payload); q.IsJoining {
		// Do not wait long for the sequencer. The cluster may have no quorum without the joining member, and then no
		// sequencer can be elected until this request is answered.
		ctx, cancel := context.WithTimeout(ctx, m.cfg.electionTimeout())
		defer cancel()
		if members, err := m.LinearizableMembers(ctx); err == nil {
			answer.Members = members
		}
		if err := m.formats.checkJoiner(ctx, q.Formats); err != nil {
			return nil, toRemote(err)
		}
	}
	answer.Formats = m.Formats()
	return json.Marshal(peerapi.Description{Cluster: answer, Standing: m.gate.Standing()})
}

// describe returns what this member knows about its cluster, except for the format level.
func (ms *membership) describe() identity.Cluster {
	return identity.Cluster{ClusterID: ms.id.ClusterID, Routes: ms.id.Routes, Members: ms.list(), Origin: ms.backend.origin}
}

// awaitReplay waits until core's log is replayed, and reloads the member list. Call it before sending the list to a
// starting peer. A peer with an empty data directory looks itself up in the list. If it finds client URLs in its entry,
// it knows that it has run before and lost its data. An outdated list may lack these URLs, and so hide the loss.
func (ms *membership) awaitReplay(ctx context.Context) error {
	stored, _, _ := ms.backend.core.log.InitialState()
	for ms.backend.core.AppliedIndex() < stored.GetCommit() {
		if err := ms.await(ctx, ms.changed.Wait(), ms.cfg.TickInterval); err != nil {
			return err
		}
	}
	return ms.withDatabases(ctx, func(context.Context) error { return ms.load() })
}

// connectAfterJoin connects a newly joined member to the others. It returns once core's state has the member list.
func (ms *membership) connectAfterJoin(ctx context.Context) {
	if len(ms.list()) > 0 {
		return
	}
	urls, err := ms.backend.dir.Peers()
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		ms.cfg.Logger.Warn("cannot read the other members' peer URLs from the data directory; set --initial-cluster",
			"error", err)
	}
	urls = append(urls, ms.cfg.claim().OtherURLs()...)
	slices.Sort(urls)
	urls = slices.Compact(urls)
	for len(ms.list()) == 0 {
		changed := ms.changed.Wait()
		answer, err := ms.cfg.client().Describe(ctx, urls, nil)
		if err != nil {
			ms.cfg.Logger.Warn("cannot reach the other members while joining the cluster; retrying", "error", err)
		}
		for _, i := range answer.Members {
			if i.ID != ms.id.MemberID {
				ms.network.peers.SetPeer(i.ID, i.PeerURLs)
			}
		}
		if ms.await(ctx, changed, time.Second) != nil {
			return
		}
	}
}

// keepPeersFile writes the file PEERS whenever the members change.
func (ms *membership) keepPeersFile(ctx context.Context) {
	// After a crash, the state may have an older list than the file.
	for err := ms.awaitReplay(ctx); err == nil; err = ctx.Err() {
		changed := ms.changed.Wait()
		if cluster := ms.describe(); len(cluster.Members) > 0 {
			if err := ms.backend.dir.RememberPeers(cluster.URLsExcept(ms.id.MemberID)); err != nil {
				ms.cfg.Logger.Warn("cannot store the other members' peer URLs, which a repair may need", "error", err)
			}
		}
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
}
