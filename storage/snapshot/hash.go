package snapshot

import (
	"context"
	"hash/crc32"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// HashKV computes [mvcc.HashKV] over the file's data. The compacted revision comes from the caller, not from the file.
// HashKV also returns the greatest revision in the file.
func (f *File) HashKV(ctx context.Context, revision, compacted int64) (sum uint32, maxRevision int64, err error) {
	live, maxRevision, err := f.liveAt(ctx, revision)
	if err == nil && len(live) == 0 {
		live, _, err = f.liveAt(ctx, compacted)
	}
	if err != nil {
		return 0, 0, err
	}
	table := crc32.MakeTable(crc32.Castagnoli)
	sum = crc32.Checksum([]byte(bucketKey), table)
	var v mvcc.Version
	err = f.each(ctx, bucketKey, func(key, value []byte) error {
		if err := decodeVersion(key, value, &v); err != nil {
			return err
		}
		// Skip the row with an empty key, a placeholder that only records the file's revision. etcd hashes the
		// placeholder, but a Pebbledash member does not store it, and the result must match the member's hash.
		if len(v.Key) > 0 && v.Rev.Main <= revision && (v.Rev.Main > compacted || live[string(v.Key)] == v.Rev) {
			sum = crc32.Update(crc32.Update(sum, table, key), table, value)
		}
		return nil
	})
	return sum, maxRevision, err
}

// liveAt returns the mod revision of each key that exists at the given revision. It also returns the greatest revision
// in the file.
func (f *File) liveAt(ctx context.Context, revision int64) (live map[string]mvcc.Revision, maxRevision int64, err error) {
	live = map[string]mvcc.Revision{}
	maxRevision, err = f.Versions(ctx, func(v *mvcc.Version) error {
		switch {
		case v.Rev.Main > revision:
		case v.Tombstone:
			delete(live, string(v.Key))
		default:
			live[string(v.Key)] = v.Rev
		}
		return nil
	})
	return live, maxRevision, err
}

// Fingerprint returns a checksum of the keys, leases, users and alarms. The checksum does not depend on the page
// layout, or on which member wrote the file.
func (f *File) Fingerprint(ctx context.Context) (sum uint32, err error) {
	// Do not change the algorithm: members that run different releases compare their fingerprints.
	table := crc32.MakeTable(crc32.Castagnoli)
	for _, bucket := range []string{bucketKey, bucketLease, bucketAlarm, bucketAuth, bucketAuthRoles, bucketAuthUsers} {
		err := f.each(ctx, bucket, func(key, value []byte) error {
			sum = crc32.Update(crc32.Update(sum, table, key), table, value)
			return nil
		})
		if err != nil {
			return 0, err
		}
	}
	return sum, nil
}
