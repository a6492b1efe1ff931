package member

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/internal/formats"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/membership"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/startup"
)

func (h handler) serveJoin(ctx context.Context, payload []byte) ([]byte, error) {
	m := h.m
	q, err := peerapi.DecodeQuestion(payload)
	if err != nil {
		return nil, err
	}
	if err := m.roster.AwaitReplay(ctx); err != nil {
		return nil, peerapi.ToRemote(err)
	}
	answer := m.roster.Describe()
	if q.IsJoining {
		// Do not wait long for the sequencer. The cluster may have no quorum without the joining member, and then no
		// sequencer can be elected until this request is answered.
		ctx, cancel := context.WithTimeout(ctx, m.cfg.electionTimeout())
		defer cancel()
		if members, err := m.reconfig.LinearizableMembers(ctx); err == nil {
			answer.Members = members
		}
		if err := m.raiser.CheckJoiner(ctx, q.Formats); err != nil {
			return nil, peerapi.ToRemote(err)
		}
	}
	answer.Formats = m.Formats()
	return json.Marshal(peerapi.Description{Cluster: answer, Standing: m.gate.Standing()})
}

// connectAfterJoin connects a newly joined member to the others. It returns once core's state has the member list.
func (m *Member) connectAfterJoin(ctx context.Context) {
	if len(m.roster.List()) > 0 {
		return
	}
	urls, err := m.dir.Peers()
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		m.cfg.Logger.Warn("cannot read the other members' peer URLs from the data directory; set --initial-cluster",
			"error", err)
	}
	urls = append(urls, m.cfg.claim().OtherURLs()...)
	slices.Sort(urls)
	urls = slices.Compact(urls)
	for len(m.roster.List()) == 0 {
		changed := m.roster.Changed()
		answer, err := m.cfg.client().Describe(ctx, urls, nil)
		if err != nil {
			m.cfg.Logger.Warn("cannot reach the other members while joining the cluster; retrying", "error", err)
		}
		for _, i := range answer.Members {
			if i.ID != m.env.ID.MemberID {
				m.network.Peers().SetPeer(i.ID, i.PeerURLs)
			}
		}
		if m.env.Await(ctx, changed, time.Second) != nil {
			return
		}
	}
}

// keepPeersFile writes the file PEERS whenever the members change.
func (m *Member) keepPeersFile(ctx context.Context) {
	// After a crash, the state may have an older list than the file.
	for err := m.roster.AwaitReplay(ctx); err == nil; err = ctx.Err() {
		changed := m.roster.Changed()
		if cluster := m.roster.Describe(); len(cluster.Members) > 0 {
			if err := m.dir.RememberPeers(cluster.URLsExcept(m.env.ID.MemberID)); err != nil {
				m.cfg.Logger.Warn("cannot store the other members' peer URLs, which a repair may need", "error", err)
			}
		}
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
}

// serveReplace answers a member under repair. Any member can, with the sequencer's help.
func (h handler) serveReplace(ctx context.Context, payload []byte) ([]byte, error) {
	var q peerapi.ReplaceRequest
	if err := json.Unmarshal(payload, &q); err != nil || q.NewID == 0 {
		return nil, errors.New("member: received a malformed request for a replacement")
	}
	answer, err := h.replace(ctx, q)
	if errors.Is(err, ErrMemberExists) {
		return nil, peerapi.ToRemote(err)
	}
	if err != nil {
		answer = peerapi.ReplaceAnswer{Refusal: err.Error()}
	}
	return peerapi.Encode(answer), nil
}

func (h handler) replace(ctx context.Context, q peerapi.ReplaceRequest) (peerapi.ReplaceAnswer, error) {
	m := h.m
	if err := m.roster.AwaitReplay(ctx); err != nil {
		return peerapi.ReplaceAnswer{}, err
	}
	cluster := m.roster.Describe()
	cluster.Formats = m.Formats()
	if q.ClusterID != 0 && q.ClusterID != cluster.ClusterID {
		return peerapi.ReplaceAnswer{}, fmt.Errorf("the other members belong to cluster %s, not to %s; to join theirs, move the data directory away",
			identity.FormatID(cluster.ClusterID), identity.FormatID(q.ClusterID))
	}
	// The IDs follow from the flags, so they are the same after a restore, or after all other members have lost their data.
	if seen, ok := q.Seen[m.env.ID.MemberID]; (ok && m.logs.Mark().IsOtherLog(&seen)) || cluster.Origin.Admit(string(q.Origin.Encode())) != nil {
		return peerapi.ReplaceAnswer{}, startup.ErrLastCopy
	}
	if err := cmp.Or(cluster.CheckRoutes(q.Routes), formats.CheckCanRead(q.Formats, cluster.Formats)); err != nil {
		return peerapi.ReplaceAnswer{}, err
	}
	// A person may have made the replacement. The cluster might have no quorum until that new member joins.
	if listed := identity.At(cluster.Members, q.PeerURLs); len(listed) == 1 && listed[0].Name == "" && listed[0].ID != q.OldID {
		return peerapi.ReplaceAnswer{ID: listed[0].ID, Cluster: cluster}, m.reconfig.ConfirmReplace(ctx, listed[0], q)
	}
	if m.Leader() == 0 {
		return peerapi.ReplaceAnswer{}, membership.ErrNoHealthyQuorum
	}
	seen := m.gate.MarkOf(q.OldID)
	reply, err := m.seq.CallIdempotent(ctx, peerapi.MethodReplace, peerapi.Encode(q))
	if err == nil {
		cluster.Members, err = membership.DecodeMembers(reply)
	}
	return peerapi.ReplaceAnswer{ID: q.NewID, Cluster: cluster, Seen: seen}, err
}
