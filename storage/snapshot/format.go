package snapshot

import (
	"encoding/binary"
	"errors"
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// The buckets, in the order in which they are written.
const (
	bucketAlarm          = "alarm"
	bucketAuth           = "auth"
	bucketAuthRoles      = "authRoles"
	bucketAuthUsers      = "authUsers"
	bucketCluster        = "cluster"
	bucketKey            = "key"
	bucketLease          = "lease"
	bucketMembers        = "members"
	bucketMembersRemoved = "members_removed"
	bucketMeta           = "meta"
)

// The keys of the rows in etcd's buckets "meta" and "cluster".
const (
	rowConfState        = "confState"
	rowConsistentIndex  = "consistent_index"
	rowFinishedCompact  = "finishedCompactRev"
	rowScheduledCompact = "scheduledCompactRev"
	rowStorageVersion   = "storageVersion"
	rowTerm             = "term"
	rowClusterVersion   = "clusterVersion"
)

const (
	revisionLen   = 8 + 1 + 8
	tombstoneMark = 't'
)

func appendRevision(dst []byte, rev mvcc.Revision) []byte {
	dst = binary.BigEndian.AppendUint64(dst, uint64(rev.Main))
	dst = append(dst, '_')
	return binary.BigEndian.AppendUint64(dst, uint64(rev.Sub))
}

func splitRevision(row []byte) (rev mvcc.Revision, tombstone bool, err error) {
	n := len(row)
	if n < revisionLen || n > revisionLen+1 || row[8] != '_' || (n > revisionLen && row[revisionLen] != tombstoneMark) {
		return mvcc.Revision{}, false, fmt.Errorf("snapshot: malformed revision key %x", row)
	}
	rev.Main = int64(binary.BigEndian.Uint64(row))
	rev.Sub = int64(binary.BigEndian.Uint64(row[9:]))
	return rev, n > revisionLen, nil
}

// The fields of mvccpb.KeyValue.
const (
	fieldKey     = 1
	fieldCreate  = 2
	fieldMod     = 3
	fieldVersion = 4
	fieldValue   = 5
	fieldLease   = 6
)

// The fields of leasepb.Lease.
const (
	fieldID        = 1
	fieldTTL       = 2
	fieldRemaining = 3
)

func bytesSize(field protowire.Number, b []byte) int {
	if len(b) == 0 {
		return 0
	}
	return protowire.SizeTag(field) + protowire.SizeBytes(len(b))
}

func appendBytes(dst []byte, field protowire.Number, b []byte) []byte {
	if len(b) == 0 {
		return dst
	}
	return protowire.AppendBytes(protowire.AppendTag(dst, field, protowire.BytesType), b)
}

func numSize(field protowire.Number, n int64) int {
	if n == 0 {
		return 0
	}
	return protowire.SizeTag(field) + protowire.SizeVarint(uint64(n))
}

func appendNum(dst []byte, field protowire.Number, n int64) []byte {
	if n == 0 {
		return dst
	}
	return protowire.AppendVarint(protowire.AppendTag(dst, field, protowire.VarintType), uint64(n))
}

// versionSize returns the number of bytes that appendVersion appends.
func versionSize(v *mvcc.Version) int {
	return bytesSize(fieldKey, v.Key) + numSize(fieldCreate, v.Head.Create) + numSize(fieldMod, v.Head.Mod) +
		numSize(fieldVersion, v.Head.Version) + bytesSize(fieldValue, v.Value) + numSize(fieldLease, v.Head.Lease)
}

// maxRowSize bounds the size of a version's row in the bucket "key", with the row's key. It is a few bytes too high at most.
func maxRowSize(v *mvcc.Outline) int {
	size := revisionLen + bytesSize(fieldKey, v.Key)
	if v.Bytes == 0 {
		return size + 1 // the tombstone's mark
	}
	const tagBytes = 4 // for the create revision, the version, the value and the lease
	return size + numSize(fieldMod, v.Rev.Main) + tagBytes + protowire.SizeBytes(v.Bytes)
}

// appendVersion encodes v as an mvccpb.KeyValue, without an intermediate copy.
func appendVersion(dst []byte, v *mvcc.Version) []byte {
	dst = appendBytes(dst, fieldKey, v.Key)
	dst = appendNum(dst, fieldCreate, v.Head.Create)
	dst = appendNum(dst, fieldMod, v.Head.Mod)
	dst = appendNum(dst, fieldVersion, v.Head.Version)
	dst = appendBytes(dst, fieldValue, v.Value)
	return appendNum(dst, fieldLease, v.Head.Lease)
}

// decodeVersion decodes the row of a version, an mvccpb.KeyValue. Unlike proto.Unmarshal it copies nothing, so a caller
// that needs only keys does not even read the pages of large values.
func decodeVersion(row, value []byte, v *mvcc.Version) (err error) {
	*v = mvcc.Version{}
	if v.Rev, v.Tombstone, err = splitRevision(row); err != nil {
		return err
	}
	numbers := []*int64{fieldCreate: &v.Head.Create, fieldMod: &v.Head.Mod, fieldVersion: &v.Head.Version, fieldLease: &v.Head.Lease}
	if err := decodeFields(value, numbers, []*[]byte{fieldKey: &v.Key, fieldValue: &v.Value}); err != nil {
		return fmt.Errorf("snapshot: cannot decode the key-value pair at revision %d.%d: %w", v.Rev.Main, v.Rev.Sub, err)
	}
	if v.Tombstone {
		v.Head = mvcc.Head{}
	}
	return nil
}

// decodeFields decodes a protobuf message into variables, which are indexed by field number. It ignores other fields,
// because newer versions of etcd may add some. The byte strings alias b.
func decodeFields(b []byte, numbers []*int64, texts []*[]byte) error {
	for len(b) > 0 {
		field, kind, n := protowire.ConsumeTag(b)
		if n < 0 || !field.IsValid() {
			return errors.New("a field has an invalid tag")
		}
		b = b[n:]
		if n = protowire.ConsumeFieldValue(field, kind, b); n < 0 {
			return protowire.ParseError(n)
		}
		switch i := int(field); {
		case kind == protowire.VarintType && i < len(numbers) && numbers[i] != nil:
			v, _ := protowire.ConsumeVarint(b)
			*numbers[i] = int64(v)
		case kind == protowire.BytesType && i < len(texts) && texts[i] != nil:
			*texts[i], _ = protowire.ConsumeBytes(b[:n:n])
		}
		b = b[n:]
	}
	return nil
}

// Lease is a row of the bucket of leases. TTL and Remaining are in seconds.
type Lease struct{ ID, TTL, Remaining int64 }

func (l Lease) encode() []byte {
	b := appendNum(nil, fieldID, l.ID)
	b = appendNum(b, fieldTTL, l.TTL)
	return appendNum(b, fieldRemaining, l.Remaining)
}

func decodeLease(b []byte) (l Lease, err error) {
	if err := decodeFields(b, []*int64{fieldID: &l.ID, fieldTTL: &l.TTL, fieldRemaining: &l.Remaining}, nil); err != nil {
		return l, fmt.Errorf("snapshot: cannot decode a lease: %w", err)
	}
	return l, nil
}

// Tables holds the rows of etcd's small buckets, by bucket and key:
//
//	alarm       etcdserverpb.AlarmMember -> (empty)
//	auth        authEnabled -> 1 byte; authRevision -> 8 bytes
//	authUsers   name -> authpb.User
//	authRoles   name -> authpb.Role
type Tables map[string]map[string][]byte

// Member describes a cluster member in etcd's format. Its JSON is part of the file format.
type Member struct {
	ID         uint64   `json:"id"`
	PeerURLs   []string `json:"peerURLs"`
	IsLearner  bool     `json:"isLearner,omitempty"`
	Name       string   `json:"name,omitempty"`
	ClientURLs []string `json:"clientURLs,omitempty"`
}

// confState is raft's configuration in etcd's JSON.
type confState struct {
	Voters    []uint64 `json:"voters,omitempty"`
	Learners  []uint64 `json:"learners,omitempty"`
	AutoLeave bool     `json:"auto_leave"`
}
