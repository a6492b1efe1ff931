package identity

import (
	"encoding/json"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// An Origin identifies the data with which a cluster began, such as a restored backup. Raft requires all members to
// begin with the same data, so members compare their origins when they connect. A member that joins later copies the
// cluster's origin.
//
// The zero value matches every origin. It is used by members that were first started with an older release.
type Origin struct {
	Revision  int64 `json:"revision,omitempty"`
	Compacted int64 `json:"compacted,omitempty"`
	// Source names the backup or snapshot. It is empty if an older release restored the member.
	Source string `json:"source,omitempty"`
	// RestoredAt is the time, in Unix nanoseconds, at which "pebbledash restore" has made the cluster's first member. It is 0
	// for all other clusters. RestoreID is that command's --id.
	RestoredAt int64  `json:"restored_at,omitempty"`
	RestoreID  string `json:"restore_id,omitempty"`
}

// EmptyOrigin returns the [Origin] of a cluster that started without data.
func EmptyOrigin() Origin {
	return Origin{Revision: mvcc.FirstRevision, Source: "an empty data directory"}
}

// IsRestored reports whether the cluster is known to have begun with data.
func (o Origin) IsRestored() bool { return o != Origin{} && o != EmptyOrigin() }

// IsSuccessor reports whether the cluster was restored on one member, to take the place of an earlier cluster.
func (o Origin) IsSuccessor() bool { return o.RestoredAt != 0 }

func (o Origin) String() string {
	state := fmt.Sprintf("revision %d, compacted at %d", o.Revision, o.Compacted)
	if o.Source == "" {
		return state
	}
	return fmt.Sprintf("%s (%s)", o.Source, state)
}

// Encode returns the JSON that members exchange, and that the file ORIGIN holds. It should not be changed.
func (o Origin) Encode() []byte {
	b, _ := json.Marshal(o) // Numbers and strings always encode.
	return b
}

// Admit returns an error if the encoded origin of a connecting member does not match o.
func (o Origin) Admit(encoded string) error {
	var other Origin
	if err := json.Unmarshal([]byte(encoded), &other); err != nil {
		return fmt.Errorf("cannot decode the ORIGIN file sent by the connecting member: %w", err)
	}
	sameSource := o.Source == other.Source || o.Source == "" || other.Source == ""
	if o.Revision == 0 || other.Revision == 0 || (sameSource && o.Revision == other.Revision && o.Compacted == other.Compacted) {
		return nil
	}
	return fmt.Errorf("the members were created from different data: the connecting member was created from %s, but the "+
		"receiving member was created from %s; if the cluster works without one of the two, move that one's data directory away; "+
		"otherwise restore all members from the same backup or snapshot, with the same release and flags", other, o)
}
