package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
)

// Roster holds the cluster's members, according to this member's replica of core.
type Roster struct {
	env      *node.Env
	replicas *replica.Set
	network  *link.Network
	// flushState makes the state durable.
	flushState func() error
	// abandoned holds the members that --force-new-cluster is removing. They are never called, because this directory may
	// be a copy, and their cluster alive.
	abandoned []uint64

	changed node.Notifier
	// loadMu is held while the members are read from core's state. Lock order: loadMu before mu.
	loadMu sync.Mutex

	mu sync.Mutex // guards the fields below; no other lock is taken while it is held
	// members is sorted by ID.
	members []identity.Info
	// removed holds the IDs of all former members.
	removed map[uint64]bool
	// refused holds the former members that must not connect. A former member is not refused while a group may still
	// need its vote (see stillNeeded).
	refused map[uint64]bool
}

// NewRoster returns a Roster that is empty until [Roster.Load]. flushState makes the state durable. abandoned holds the
// members that --force-new-cluster is removing.
func NewRoster(env *node.Env, replicas *replica.Set, network *link.Network, flushState func() error, abandoned []uint64) *Roster {
	return &Roster{env: env, replicas: replicas, network: network, flushState: flushState, abandoned: abandoned}
}

// Changed returns a channel that is closed at the next call of NotifyChanged.
func (ms *Roster) Changed() <-chan struct{} { return ms.changed.Wait() }

// NotifyChanged is called when the members, or a group's replicas, have changed.
func (ms *Roster) NotifyChanged() { ms.changed.Notify() }

// List returns the cluster's members according to this member's state. Membership changes have no revision, so
// the result may be stale even after a linearizable read. See LinearizableMembers.
func (ms *Roster) List() []identity.Info {
	r := ms.replicas.Core.Replicas()
	ms.mu.Lock()
	defer ms.mu.Unlock()
	members := slices.Clone(ms.members)
	for i := range members {
		members[i].IsLearner = slices.Contains(r.Learners, members[i].ID)
	}
	return members
}

// HasAlwaysBeenAlone reports whether the cluster has never had a second member.
func (ms *Roster) HasAlwaysBeenAlone() bool {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return len(ms.members) == 1 && len(ms.removed) == 0
}

type membersAnswer struct {
	Members  []identity.Info `json:"members"`
	Learners []bool          `json:"learners"`
}

// DecodeMembers decodes a member list from the sequencer.
func DecodeMembers(reply []byte) ([]identity.Info, error) {
	var answer membersAnswer
	if err := json.Unmarshal(reply, &answer); err != nil {
		return nil, fmt.Errorf("member: cannot decode the leader's member list: %w", err)
	}
	if len(answer.Learners) > len(answer.Members) {
		return nil, errors.New("member: the leader's member list is malformed: it has more learner flags than members")
	}
	for i, learner := range answer.Learners {
		answer.Members[i].IsLearner = learner
	}
	return answer.Members, nil
}

func (ms *Roster) encode() ([]byte, error) {
	answer := membersAnswer{Members: ms.List()}
	for _, i := range answer.Members {
		answer.Learners = append(answer.Learners, i.IsLearner)
	}
	return json.Marshal(answer)
}

// countStarted counts the members that have published their client URLs.
func countStarted(members []identity.Info) int {
	n := 0
	for _, i := range members {
		if i.HasServed() {
			n++
		}
	}
	return n
}

// InfoRows provides the stored [identity.Info] of each member. mvcc.Store and mvcc.View implement it.
type InfoRows interface {
	Members(fn func(id uint64, row []byte)) error
}

// StoredMembers returns the members in core's state, and the IDs of removed ones. Both are sorted by ID.
func StoredMembers(core InfoRows) (members []identity.Info, removed []uint64, err error) {
	var bad error
	err = core.Members(func(id uint64, row []byte) {
		if len(row) == 0 {
			removed = append(removed, id)
			return
		}
		var info identity.Info
		if err := json.Unmarshal(row, &info); err != nil || info.ID != id {
			bad = fmt.Errorf("member: the stored record of member %s is invalid: %q", identity.FormatID(id), row)
			return
		}
		members = append(members, info)
	})
	return members, removed, errors.Join(err, bad)
}

// Describe returns what this member knows about its cluster, except for the format level.
func (ms *Roster) Describe() identity.Cluster {
	return identity.Cluster{ClusterID: ms.env.ID.ClusterID, Routes: ms.env.ID.Routes, Members: ms.List(), Origin: ms.replicas.Origin}
}

// AwaitReplay waits until core's log is replayed, and reloads the member list. Call it before sending the list to a
// starting peer. A peer with an empty data directory looks itself up in the list. If it finds client URLs in its entry,
// it knows that it has run before and lost its data. An outdated list may lack these URLs, and so hide the loss.
func (ms *Roster) AwaitReplay(ctx context.Context) error {
	stored, _, _ := ms.replicas.Core.Log.InitialState()
	for ms.replicas.Core.AppliedIndex() < stored.GetCommit() {
		if err := ms.env.Await(ctx, ms.changed.Wait(), ms.env.TickInterval); err != nil {
			return err
		}
	}
	return ms.env.WithDatabases(ctx, func(context.Context) error { return ms.Load() })
}
