package member

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/pebbledash/pebbledash/storage/internal/notify"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// mustJSON encodes a value that consists of strings, integers and bools.
func mustJSON(v any) []byte { return peerapi.Encode(v) }

// membership holds the cluster's members, according to this member's replica of core.
type membership struct {
	*env
	backend *backend
	network *network

	// changed is notified when the members, or a group's replicas, have changed.
	changed notify.Notifier
	// loadMu is held while the members are read from core's state. Lock order: loadMu before mu.
	loadMu sync.Mutex

	mu sync.Mutex // guards the fields below; no other lock is taken while it is held
	// members is sorted by ID.
	members []Info
	// removed holds the IDs of all former members.
	removed map[uint64]bool
	// refused holds the former members that must not connect. A former member is not refused while a group may still
	// need its vote (see stillNeeded).
	refused map[uint64]bool
}

// Members returns the cluster's members according to this member's state. Membership changes have no revision, so
// the result may be stale even after a linearizable read. See LinearizableMembers.
func (m *Member) Members() []Info { return m.membership.list() }

func (ms *membership) list() []Info {
	r := ms.backend.core.Replicas()
	ms.mu.Lock()
	defer ms.mu.Unlock()
	members := slices.Clone(ms.members)
	for i := range members {
		members[i].IsLearner = slices.Contains(r.Learners, members[i].ID)
	}
	return members
}

// hasAlwaysBeenAlone reports whether the cluster has never had a second member.
func (ms *membership) hasAlwaysBeenAlone() bool {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return len(ms.members) == 1 && len(ms.removed) == 0
}

type membersAnswer struct {
	Members  []Info `json:"members"`
	Learners []bool `json:"learners"`
}

func decodeMembers(reply []byte) ([]Info, error) {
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

func (ms *membership) encode() ([]byte, error) {
	answer := membersAnswer{Members: ms.list()}
	for _, i := range answer.Members {
		answer.Learners = append(answer.Learners, i.IsLearner)
	}
	return json.Marshal(answer)
}

// countStarted counts the members that have published their client URLs.
func countStarted(members []Info) int {
	n := 0
	for _, i := range members {
		if i.HasServed() {
			n++
		}
	}
	return n
}

// InfoRows provides the stored [Info] of each member. mvcc.Store and mvcc.View implement it.
type InfoRows interface {
	Members(fn func(id uint64, row []byte)) error
}

// StoredMembers returns the members in core's state, and the IDs of removed ones. Both are sorted by ID.
func StoredMembers(core InfoRows) (members []Info, removed []uint64, err error) {
	var bad error
	err = core.Members(func(id uint64, row []byte) {
		if len(row) == 0 {
			removed = append(removed, id)
			return
		}
		var info Info
		if err := json.Unmarshal(row, &info); err != nil || info.ID != id {
			bad = fmt.Errorf("member: the stored record of member %s is invalid: %q", FormatID(id), row)
			return
		}
		members = append(members, info)
	})
	return members, removed, errors.Join(err, bad)
}
