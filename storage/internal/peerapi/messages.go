package peerapi

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"time"

	"github.com/pebbledash/pebbledash/pkg/wire"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/peer"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// MethodJoin carries a [Question], and returns a [Description]. Any member serves it, even to a caller that has not
// joined yet.
const MethodJoin byte = 6

// The methods that find and repair lost data.
const (
	// MethodLogPosition tells any member how far the caller's log is synced, and asks what that member remembers.
	MethodLogPosition byte = iota + 32
	// MethodSummon is an anonymous call that carries a [Summons], and returns a [SummonsAnswer].
	MethodSummon
	// MethodReplace carries a [ReplaceRequest]: anonymously to any member, and from there to the sequencer.
	MethodReplace
	// MethodConfirmReplace is an anonymous call that asks whether the receiver wants to join under a given ID.
	MethodConfirmReplace
	// MethodIsSound fails unless the receiver has caught up, and has found its files intact.
	MethodIsSound
	// MethodReportPlace is an anonymous call that carries a [PlaceReport].
	MethodReportPlace
	// MethodPlaceReports asks any member for the reports that it has received. It never fails, and only releases
	// before v0.4.0 lack it.
	MethodPlaceReports
)

// The codes of the errors that a starting member must tell apart.
const (
	CodeMemberExists byte = 41
	CodeRemoved      byte = 48
	CodeUnderRepair  byte = 60
)

// ErrUnderRepair is the answer of a member that waits for its repair.
var ErrUnderRepair error = &peer.RemoteError{Code: CodeUnderRepair, Message: "member: this member is being repaired"}

// HasCode reports whether err is another member's error with the given code.
func HasCode(err error, code byte) bool {
	remote, ok := errors.AsType[*peer.RemoteError](err)
	return ok && remote.Code == code
}

// Encode encodes a message, which consists of strings, integers and bools.
func Encode(message any) []byte {
	b, err := json.Marshal(message)
	if err != nil {
		panic(err)
	}
	return b
}

// A Question asks a member to describe its cluster. It is encoded as a byte, a uvarint and the byte 1. Without the last,
// a member of v0.4.0 that waits for its repair would not describe itself.
type Question struct {
	// IsJoining asks for the sequencer's member list. The receiver's own may be too old to include the caller.
	IsJoining bool
	// Formats is the newest format level that the caller can read.
	Formats group.Formats
}

// Encode returns the payload of the call.
func (q Question) Encode() []byte {
	bit := map[bool]byte{true: 1}
	return append(binary.AppendUvarint([]byte{bit[q.IsJoining]}, uint64(q.Formats)), 1)
}

// DecodeQuestion reverses [Question.Encode].
func DecodeQuestion(b []byte) (Question, error) {
	r := wire.NewReader(b)
	q := Question{IsJoining: r.Byte() == 1, Formats: group.Formats(r.Uint())}
	if r.Err() != nil || r.Len() == 0 {
		return Question{}, peer.ErrOldRelease // Only such a release sends fewer fields.
	}
	return q, nil
}

// A Description answers a Question.
type Description struct {
	identity.Cluster
	// Standing is nil if the member has not answered.
	Standing *Standing `json:"standing,omitempty"`
}

// Standing says what a member can contribute to its cluster.
type Standing struct {
	ID uint64 `json:"id"`
	// IsWaiting is set if the member cannot use its data. It then lists no members and no voters.
	IsWaiting bool `json:"waiting,omitempty"`
	// IsEmpty is set if a waiting member has no writes at all.
	IsEmpty bool `json:"empty,omitempty"`
	// Token is the member's Claim.Token. For a waiting member it is the one with which it has lost its data, if that is known.
	Token     string       `json:"token,omitempty"`
	HasLeader bool         `json:"has_leader,omitempty"`
	Voters    []uint64     `json:"voters,omitempty"`
	Mark      raftlog.Mark `json:"mark"`
	// Ends is nil unless the member has an intact copy of the data.
	Ends group.Ends `json:"ends,omitempty"`
	// IsRolledBack is set if that copy is older than the member once was, or if the member has just resumed from one.
	IsRolledBack bool `json:"rolled_back,omitempty"`
}

// A Summons tells whatever process listens at a member's peer URLs that it belongs to a cluster. An emptied member may
// know no peer, and may refuse their connections.
type Summons struct {
	Cluster identity.Cluster `json:"cluster"`
	// To is the ID of the member that the sender means, or 0. Its successor may listen at the same URLs.
	To uint64 `json:"to"`
	// Seen is the receiver's newest mark that the sender remembers, or nil.
	Seen      *raftlog.Mark `json:"seen,omitempty"`
	HasLeader bool          `json:"has_leader"`
	// Token is the sender's Claim.Token.
	Token string `json:"token,omitempty"`
}

// A SummonsAnswer answers a Summons.
type SummonsAnswer struct {
	RepairStatus
	// RestoredAt is that of the receiver's origin, if the receiver serves another cluster than the sender's.
	RestoredAt int64 `json:"restored_at,omitempty"`
}

// A RepairStep says how far a repair is. The numbers are the values of a metric.
type RepairStep int

// The steps of a repair.
const (
	NoRepair RepairStep = iota
	RepairChecking
	RepairWaiting
	RepairCopying
)

// RepairStatus describes a repair.
type RepairStatus struct {
	Step RepairStep `json:"step"`
	// Summary says what has happened, and what the member is doing. It holds no keys or values.
	Summary string `json:"summary"`
	// CanRecover is set if the cluster has lost its quorum, and could continue with this member's data.
	CanRecover bool `json:"-"`
	// OthersServe is set if another member has a leader. A member that waits then needs no person.
	OthersServe bool `json:"-"`
}

// A PlaceReport says where a member has refused its repair, because it is not known to belong there.
type PlaceReport struct {
	ID   uint64        `json:"id"`
	Home identity.Home `json:"home"`
	// Age is the time since the refusal.
	Age time.Duration `json:"age,omitempty"`
}

// ReplaceRequest asks the cluster to put a new, empty member in the place of the one at PeerURLs. It may be repeated.
type ReplaceRequest struct {
	// NewID is random, so it also identifies the process that asks.
	NewID uint64 `json:"new_id"`
	// OldID and ClusterID are 0 if the caller does not know them.
	OldID     uint64        `json:"old_id"`
	ClusterID uint64        `json:"cluster_id"`
	Name      string        `json:"name"`
	PeerURLs  []string      `json:"peer_urls"`
	Routes    string        `json:"routes"`
	Formats   group.Formats `json:"formats"`
	// Origin and Seen come from the caller's files ORIGIN and SEEN, if those are readable.
	Origin identity.Origin         `json:"origin,omitzero"`
	Seen   map[uint64]raftlog.Mark `json:"seen,omitempty"`
	// AutoJoin asks for a new place if no member is at PeerURLs.
	AutoJoin bool `json:"auto_join,omitempty"`
	// Join asks for the same, but needs no flag at the sequencer. A member passes it on only if it admits the caller.
	Join bool `json:"join,omitempty"`
}

// ReplaceAnswer has either a refusal, or the ID under which the caller joins the cluster.
type ReplaceAnswer struct {
	Refusal string           `json:"refusal,omitempty"`
	ID      uint64           `json:"id,omitempty"`
	Cluster identity.Cluster `json:"cluster,omitzero"`
	// Seen is the old member's newest mark that the answering one remembers, or nil.
	Seen *raftlog.Mark `json:"seen,omitempty"`
}
