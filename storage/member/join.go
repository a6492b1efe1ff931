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

// QuotaBytes returns Config.QuotaBytes, or the cluster's quota if that is 0 and Config.JoinURLs is set. It asks the others for
// that. If none answers, the member's own list counts. A new member has no such list, so it has no quota, and theirs count.
func (m *Member) QuotaBytes(ctx context.Context) int64 {
	if !m.cfg.takesQuota() {
		return m.cfg.QuotaBytes
	}
	id := m.env.ID
	members := m.roster.List()
	urls, _ := m.dir.Peers() // Without the file, no member answers.
	listsSelf := func(a peerapi.Answer) bool { return a.ClusterID == id.ClusterID && a.Has(m.cfg.PeerURLs) }
	if self, _ := identity.Find(members, id.MemberID); id.Joined && !self.HasServed() {
		answers := m.cfg.client().Ask(ctx, urls, false, listsSelf)
		cluster, err := slices.DeleteFunc(answers, func(a peerapi.Answer) bool { return a.Err == nil && a.ClusterID != id.ClusterID }).Best(m.cfg.PeerURLs)
		if err != nil {
			m.cfg.Logger.Warn("cannot learn the cluster's quota; until this member's next start only the other members enforce it", "error", err)
			return -1
		}
		return m.cfg.quota(cluster.Members, id.MemberID).Bytes
	}
	// The quota may have been raised while this member was down. With the old one it would stop the writes of all.
	ctx, cancel := context.WithTimeout(ctx, m.cfg.electionTimeout())
	defer cancel()
	isCurrent := func(a peerapi.Answer) bool { return listsSelf(a) && a.HasLeader() }
	answers := m.cfg.client().Ask(ctx, urls, false, isCurrent)
	if i := slices.IndexFunc(answers, isCurrent); i >= 0 {
		members = answers[i].Members
	}
	return m.cfg.quota(members, id.MemberID).Bytes
}

// joinCheckTimeouts is the number of election timeouts between two looks at the members that --join names.
const joinCheckTimeouts = 30

// watchJoinURLs reports another cluster at the URLs of --join, while this member is alone. It may have been started without
// the flag first, and have founded a cluster by mistake.
func (m *Member) watchJoinURLs(ctx context.Context) {
	defer m.joinConcern.Store(nil)
	own := startup.Store{Identity: m.env.ID, Origin: m.replicas.Origin, Dir: m.cfg.Dir}
	for changed := m.roster.Changed(); len(m.roster.List()) == 1; changed = m.roster.Changed() {
		concern, found := startup.CheckJoined(own, m.cfg.client().Ask(ctx, m.cfg.JoinURLs, false, nil))
		if !found {
			m.joinConcern.Store(nil)
		} else if m.joinConcern.Swap(&concern) == nil {
			m.cfg.Logger.Error("ignoring --join, because this member has data", "problem", concern.Summary, "remedy", concern.Remedy)
		}
		if m.env.Await(ctx, changed, joinCheckTimeouts*m.env.ElectionTimeout()) != nil {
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
	// ErrRemoved ends the caller, so it must not be that of a member on the way.
	isRetired := errors.Is(err, ErrRemoved) && (h.m.roster.IsRemoved(q.NewID) || h.m.roster.IsRemoved(q.OldID))
	if errors.Is(err, ErrMemberExists) || isRetired {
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
	if q.Join {
		var err error
		if q.Join, err = h.admitJoiner(ctx, q); err != nil {
			return peerapi.ReplaceAnswer{}, err
		}
	}
	seen := m.gate.MarkOf(q.OldID)
	reply, err := m.seq.CallIdempotent(ctx, peerapi.MethodReplace, peerapi.Encode(q))
	if err == nil {
		cluster.Members, err = membership.DecodeMembers(reply)
	}
	if claim := m.cfg.claim(); err == nil && q.Join && !claim.Join && len(claim.Initial.Members) == 1 {
		m.cfg.Logger.Warn("the cluster has grown, but this member's flags describe a cluster of one; without its data it might begin an empty store",
			"remedy", "give it --join with the peer URLs of the others, for its next start")
	}
	return peerapi.ReplaceAnswer{ID: q.NewID, Cluster: cluster, Seen: seen}, err
}

// admitJoiner reports whether the caller may get a new place. A member that the cluster lists needs none. The check is made
// here, and not at the sequencer, because the caller has passed this member's peer port.
func (h handler) admitJoiner(ctx context.Context, q peerapi.ReplaceRequest) (bool, error) {
	m := h.m
	members, err := m.LinearizableMembers(ctx)
	if err != nil || len(identity.At(members, q.PeerURLs)) > 0 {
		return false, err
	}
	if m.cfg.CheckJoiner == nil || m.cfg.AutoJoin {
		return true, nil
	}
	if err := m.cfg.CheckJoiner(m); err != nil {
		return false, fmt.Errorf("the cluster admits no member by itself, because %w; or add this member with etcdctl member add, and it goes on", err)
	}
	return true, nil
}
