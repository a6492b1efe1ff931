package identity

import (
	"fmt"
	"slices"

	"github.com/pebbledash/pebbledash/storage/group"
)

// Info describes a member of the cluster. The core group stores it as JSON. This encoding is part of the file format,
// and should not be changed.
type Info struct {
	ID         uint64   `json:"id"`
	Name       string   `json:"name"`
	PeerURLs   []string `json:"peer_urls"`
	ClientURLs []string `json:"client_urls"`
	IsLearner  bool     `json:"-"`
	// Replaces is set in a learner that is being repaired. It is the ID under which that member was a voter. A learner
	// that has added itself has its own ID here.
	Replaces uint64 `json:"replaces,omitempty"`
	// Home is zero until the member has started below a leader that records it.
	Home Home `json:"home,omitzero"`
	// Quota is the member's limit for the size of the store.
	Quota Quota `json:"quota,omitzero"`
}

// A Quota is a value of --quota-backend-bytes.
type Quota struct {
	// Bytes is 0 for the default, and negative for no limit.
	Bytes int64 `json:"bytes"`
	// IsTaken is set if the member has no such flag, and has taken the value from its cluster.
	IsTaken bool `json:"taken,omitempty"`
}

// TakeQuota returns the quota of a member that has none of its own. It follows the other members' flags, and stays when the
// last of those members has left. The smallest quota of any member counts, so it takes the largest.
func TakeQuota(members []Info, self uint64) Quota {
	var given, all []uint64 // No limit is the largest unsigned number.
	for _, m := range members {
		all = append(all, uint64(m.Quota.Bytes))
		if m.ID != self && m.Quota.Bytes != 0 && !m.Quota.IsTaken {
			given = append(given, uint64(m.Quota.Bytes))
		}
	}
	if len(given) == 0 {
		given = append(all, 0)
	}
	bytes := int64(slices.Max(given))
	return Quota{Bytes: bytes, IsTaken: bytes != 0}
}

// IsAt reports whether the member has one of the given peer URLs.
func (i Info) IsAt(urls []string) bool {
	return slices.ContainsFunc(i.PeerURLs, func(u string) bool { return slices.Contains(urls, u) })
}

// HasServed reports whether a member has ever served clients. The client URLs show this, because a member publishes
// them just before it first serves.
func (i Info) HasServed() bool { return len(i.ClientURLs) > 0 }

// HasRun is like HasServed, but also true for a member that is being repaired.
func (i Info) HasRun() bool { return i.HasServed() || i.Replaces != 0 }

// Find returns the member with the given ID.
func Find(members []Info, id uint64) (Info, bool) {
	i := slices.IndexFunc(members, func(i Info) bool { return i.ID == id })
	if i < 0 {
		return Info{}, false
	}
	return members[i], true
}

// At returns the members that have one of the given peer URLs. There are two in the middle of a replacement.
func At(members []Info, urls []string) []Info {
	return slices.DeleteFunc(slices.Clone(members), func(i Info) bool { return !i.IsAt(urls) })
}

// Voters returns the members that are not learners.
func Voters(members []Info) []Info {
	return slices.DeleteFunc(slices.Clone(members), func(i Info) bool { return i.IsLearner })
}

// Cluster describes a cluster as one member knows it. Its JSON is part of the protocol between members.
type Cluster struct {
	ClusterID uint64 `json:"cluster_id"`
	Routes    string `json:"routes"`
	Members   []Info `json:"members"`
	// Formats is the format level that the cluster writes. 0 means group.FirstFormats.
	Formats group.Formats `json:"formats,omitempty"`
	Origin  Origin        `json:"origin,omitzero"`
}

// Has reports whether any member has one of the given peer URLs.
func (c Cluster) Has(urls []string) bool { return len(At(c.Members, urls)) > 0 }

// HasServed reports whether any member has served clients.
func (c Cluster) HasServed() bool { return slices.ContainsFunc(c.Members, Info.HasServed) }

// ExpectsDataAt reports whether a member must not begin an empty store: it has run, or its cluster began with data and with
// this member. A member that was added later has no name until it runs.
func (c Cluster) ExpectsDataAt(m Info) bool {
	return m.HasRun() || (c.Origin.IsRestored() && m.Name != "")
}

// URLsExcept returns the peer URLs of all members but one.
func (c Cluster) URLsExcept(id uint64) (urls []string) {
	for _, m := range c.Members {
		if m.ID != id {
			urls = append(urls, m.PeerURLs...)
		}
	}
	return urls
}

// CheckRoutes returns an error if a member's flags assign keys to raft groups differently than the cluster does.
func (c Cluster) CheckRoutes(flags string) error {
	if c.Routes != flags {
		return fmt.Errorf("this member's --resource-groups or --etcd-prefix does not match the cluster: the cluster "+
			"assigns keys to raft groups as %q, but the flags specify %q; use the same values on all members",
			c.Routes, flags)
	}
	return nil
}

// Joiner returns the identity of a member that joins the cluster.
func (c Cluster) Joiner(name string, id uint64) Identity {
	return Identity{Name: name, ClusterID: c.ClusterID, MemberID: id, Routes: c.Routes, Joined: true}
}
