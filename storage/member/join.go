package member

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// joinResponse describes the cluster to a joining member.
type joinResponse struct {
	ClusterID uint64 `json:"cluster_id"`
	Routes    string `json:"routes"`
	Members   []Info `json:"members"`
	// Formats is the format level that the cluster writes. 0 means group.FirstFormats.
	Formats group.Formats `json:"formats,omitempty"`
	Origin  origin        `json:"origin,omitzero"`
}

// joinRequest is the first byte of a request for the member list. The constants below are part of the peer protocol.
//
// The rest of the request is a uvarint: the newest format level that the caller can read. A missing level means
// group.FirstFormats.
type joinRequest byte

const (
	// knownMembers asks for the receiver's own member list.
	knownMembers joinRequest = iota
	// currentMembers asks for the sequencer's member list. The receiver's own list may be too old to include the
	// joining member.
	currentMembers
)

func (h handler) serveJoin(ctx context.Context, payload []byte) ([]byte, error) {
	m := h.m
	if err := m.membership.awaitReplay(ctx); err != nil {
		return nil, toRemote(err)
	}
	answer := m.membership.describe()
	joinerLevel := group.FirstFormats
	if len(payload) > 1 {
		level, _ := binary.Uvarint(payload[1:])
		joinerLevel = group.Formats(level)
	}
	if len(payload) > 0 && joinRequest(payload[0]) == currentMembers {
		// Do not wait long for the sequencer. The cluster may have no quorum without the joining member, and then no
		// sequencer can be elected until this request is answered.
		ctx, cancel := context.WithTimeout(ctx, m.cfg.electionTimeout())
		defer cancel()
		if members, err := m.LinearizableMembers(ctx); err == nil {
			answer.Members = members
		}
		if err := m.formats.checkJoiner(ctx, joinerLevel); err != nil {
			return nil, toRemote(err)
		}
	}
	answer.Formats = m.Formats()
	return json.Marshal(answer)
}

// describe returns what this member knows about its cluster, except for the format level.
func (ms *membership) describe() joinResponse {
	return joinResponse{ClusterID: ms.id.ClusterID, Routes: ms.id.Routes, Members: ms.list(), Origin: ms.backend.origin}
}

// awaitReplay waits until core's log is replayed, and reloads the member list. Call it before sending the list to a
// starting peer. A peer with an empty data directory looks itself up in the list. If it finds client URLs in its entry,
// it knows that it has run before and lost its data. An outdated list may lack these URLs, and so hide the loss.
func (ms *membership) awaitReplay(ctx context.Context) error {
	stored, _, _ := ms.backend.core.log.InitialState()
	for ms.backend.core.AppliedIndex() < stored.GetCommit() {
		if err := ms.await(ctx, ms.changed.wait(), ms.cfg.TickInterval); err != nil {
			return err
		}
	}
	return ms.withDatabases(ctx, func(context.Context) error { return ms.load() })
}

// joinTimeout is the minimum timeout of fetchMemberList. A long dial timeout extends it.
const joinTimeout = 5 * time.Second

// join asks an existing cluster for this member's identity.
//
// REQUIRES: the member has already been added to the cluster.
func join(ctx context.Context, cfg Config, initial InitialCluster, self InitialMember) (Identity, joinResponse, error) {
	others := otherPeerURLs(initial, self)
	if len(others) == 0 {
		return Identity{}, joinResponse{}, errors.New("--initial-cluster-state=existing requires other members in --initial-cluster")
	}
	if cfg.AutoJoin && cfg.AutoRepair {
		return autoJoin(ctx, cfg, others)
	}
	answer, err := fetchMemberList(ctx, cfg, others, currentMembers, self.PeerURLs)
	if err != nil {
		return Identity{}, joinResponse{}, fmt.Errorf("cannot join the cluster: cannot reach its members: %w", err)
	}
	if former, found := formerSelf(&cfg, answer); found {
		return Identity{}, joinResponse{}, errEmptied(former, answer)
	}
	// As in etcd, --initial-cluster must name exactly the cluster's members.
	nameByURL := map[string]string{}
	for _, m := range initial.Members {
		for _, u := range m.PeerURLs {
			nameByURL[u] = m.Name
		}
	}
	var me *Info
	numURLs := 0
	for i, m := range answer.Members {
		numURLs += len(m.PeerURLs)
		for _, u := range m.PeerURLs {
			if _, ok := nameByURL[u]; !ok {
				return Identity{}, joinResponse{}, fmt.Errorf("member %s (%s) has peer URL %s, which is missing from "+
					"--initial-cluster: the flag must list exactly the cluster's current members",
					FormatID(m.ID), m.Name, u)
			}
			if slices.Contains(self.PeerURLs, u) {
				me = &answer.Members[i]
			}
		}
	}
	if me == nil {
		return Identity{}, joinResponse{}, fmt.Errorf("the cluster has no member with the peer URLs %v: "+
			"add this member first (etcdctl member add %s --peer-urls=...)", self.PeerURLs, cfg.Name)
	}
	if err := checkRoutesMatch(cfg.Routes.String(), answer); err != nil {
		return Identity{}, joinResponse{}, err
	}
	if len(nameByURL) != numURLs {
		return Identity{}, joinResponse{}, errors.New("--initial-cluster lists a member that is not in the cluster: the " +
			"flag must list exactly the cluster's current members")
	}
	return Identity{
		Name: cfg.Name, ClusterID: answer.ClusterID, MemberID: me.ID, Routes: answer.Routes, Joined: true,
	}, answer, nil
}

// has reports whether any member in the answer has one of the given peer URLs.
func (r joinResponse) has(urls []string) bool { return len(membersAt(r.Members, urls)) > 0 }

func (r joinResponse) peerURLsExcept(id uint64) (urls []string) {
	for _, m := range r.Members {
		if m.ID != id {
			urls = append(urls, m.PeerURLs...)
		}
	}
	return urls
}

func otherPeerURLs(initial InitialCluster, self InitialMember) (urls []string) {
	for _, m := range initial.Members {
		if m.ID != self.ID {
			urls = append(urls, m.PeerURLs...)
		}
	}
	return urls
}

// connectAfterJoin connects a newly joined member to the others. It returns once core's state has the member list.
func (ms *membership) connectAfterJoin(ctx context.Context) {
	if len(ms.list()) > 0 {
		return
	}
	urls, err := ms.backend.dir.peers()
	if err != nil {
		ms.cfg.Logger.Warn("cannot read the other members' peer URLs from the data directory; set --initial-cluster",
			"error", err)
	}
	urls = append(urls, ms.cfg.initialPeerURLs()...)
	slices.Sort(urls)
	urls = slices.Compact(urls)
	for len(ms.list()) == 0 {
		changed := ms.changed.wait()
		answer, err := fetchMemberList(ctx, ms.cfg, urls, knownMembers, nil)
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

// fetchMemberList asks the peers at urls for their member lists, and returns the first list that includes one of
// selfURLs. If selfURLs is empty, any list matches. If no list matches, fetchMemberList returns the last one received.
func fetchMemberList(ctx context.Context, cfg Config, urls []string, request joinRequest, selfURLs []string) (joinResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, max(joinTimeout, 2*cfg.dialTimeout()))
	defer cancel()
	question := binary.AppendUvarint([]byte{byte(request)}, uint64(cfg.Formats))
	answers := make(chan joinResponse, len(urls))
	failures := make(chan error, len(urls))
	// Ask all members at once, so that a silent member causes no delay.
	for _, url := range urls {
		go func() {
			reply, err := peer.Ask(ctx, []string{url}, cfg.dialConfig(), methodJoin, question)
			var answer joinResponse
			if err == nil {
				err = json.Unmarshal(reply, &answer)
			}
			if err != nil {
				failures <- err
				return
			}
			answers <- answer
		}()
	}
	var errs []error
	var other *joinResponse
	for range urls {
		select {
		case answer := <-answers:
			if len(selfURLs) == 0 || answer.has(selfURLs) {
				return answer, nil
			}
			// This list does not include us, so it may be stale. Keep it as a fallback, and wait for a better answer.
			other = &answer
		case err := <-failures:
			errs = append(errs, err)
		}
	}
	if other != nil {
		return *other, nil
	}
	return joinResponse{}, errors.Join(errs...)
}
