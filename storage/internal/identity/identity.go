package identity

import (
	"crypto/sha1"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/storage/route"
)

// Identity describes the member that owns a data directory. It is stored when the directory is created, and stays the
// same if the flags change later.
type Identity struct {
	Name                string
	ClusterID, MemberID uint64
	// Routes is the text of the cluster's route.Table.
	Routes string
	// Voters are the cluster's initial members, including this one, sorted by name.
	//
	// Invariant: Voters is empty if and only if Joined is set.
	Voters []InitialMember
	// Joined is true if this member joined an existing cluster.
	Joined bool
}

// Check returns an error if the identity is incomplete or inconsistent.
func (id Identity) Check() error {
	if id.Name == "" || id.ClusterID == 0 || id.MemberID == 0 {
		return errors.New("the member's name, ID or cluster ID is missing")
	}
	if id.Routes == "" {
		return errors.New("the table that assigns keys to raft groups is missing")
	}
	if _, err := route.Decode(id.Routes); err != nil {
		return err
	}
	if id.Joined {
		if len(id.Voters) > 0 {
			return errors.New("the stored identity says that this member both founded and joined its cluster")
		}
		return nil
	}
	var ids []uint64
	found := false
	for i, v := range id.Voters {
		urls, err := ParseURLs(v.PeerURLs)
		if err != nil || !slices.Equal(urls, v.PeerURLs) {
			return fmt.Errorf("the peer URLs of member %q are invalid or unsorted", v.Name)
		}
		if v.ID == 0 || slices.Contains(ids, v.ID) || v.Name == "" || (i > 0 && id.Voters[i-1].Name >= v.Name) {
			return errors.New("the list of initial members is invalid: IDs must be unique and non-zero, and names must " +
				"be unique, non-empty and sorted")
		}
		ids = append(ids, v.ID)
		found = found || (v.ID == id.MemberID && v.Name == id.Name)
	}
	// The cluster's ID need not follow from these IDs: a converted cluster keeps etcd's.
	if !found {
		return errors.New("the list of initial members lacks this member")
	}
	return nil
}

// A cluster that is bootstrapped from flags derives its IDs from the flags, exactly as etcd does:
//
//	member  = sha1(peer URLs, sorted, joined without a separator
//	               + cluster token)[:8]
//	cluster = sha1(member IDs, sorted, 8 bytes each)[:8]
//
// All numbers are big-endian. A member that is added later uses the time, in decimal seconds, in place of the token.
// The IDs are part of the file format, and should not be changed.

// AddedMemberID returns the ID for a member that is being added to an existing cluster. The ID is a hash of its peer
// URLs and the current time. peerURLs must be normalized by ParseURLs.
func AddedMemberID(peerURLs []string, now time.Time) uint64 {
	return memberID(peerURLs, strconv.FormatInt(now.Unix(), 10))
}

// memberID returns a hash of peerURLs and suffix. peerURLs must come from ParseURLs.
func memberID(peerURLs []string, suffix string) uint64 {
	return hashID([]byte(strings.Join(slices.Sorted(slices.Values(peerURLs)), "") + suffix))
}

// ClusterID returns the ID of a new cluster with these members.
func ClusterID(members []uint64) uint64 {
	var b []byte
	for _, id := range slices.Sorted(slices.Values(members)) {
		b = binary.BigEndian.AppendUint64(b, id)
	}
	return hashID(b)
}

func hashID(b []byte) uint64 {
	sum := sha1.Sum(b)
	return binary.BigEndian.Uint64(sum[:8])
}

// FormatID formats an ID as etcd does.
func FormatID(id uint64) string { return strconv.FormatUint(id, 16) }

// ParseID reverses [FormatID].
func ParseID(s string) (uint64, error) { return strconv.ParseUint(s, 16, 64) }
