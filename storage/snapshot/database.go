package snapshot

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"slices"

	"go.etcd.io/bbolt"
)

// Cluster describes the cluster of etcd's database.
type Cluster struct {
	// Index and Term identify the last raft entry that the database includes.
	Index, Term uint64
	// Version is the cluster's version, such as 3.6.0. It is empty until the cluster has run.
	Version string
	// Members is sorted by ID.
	Members []Member
	// Revision is that of the last change in the file.
	Revision int64
}

// Cluster reads the file's description of its cluster. It ignores amendments.
func (f *File) Cluster(ctx context.Context) (c Cluster, err error) {
	var conf confState
	err = f.view(func(tx *bbolt.Tx) error {
		for name, to := range map[string]*uint64{rowConsistentIndex: &c.Index, rowTerm: &c.Term} {
			if row := metaRow(tx, name); row != nil {
				*to = binary.BigEndian.Uint64(row)
			}
		}
		if b := tx.Bucket([]byte(bucketCluster)); b != nil {
			c.Version = string(b.Get([]byte(rowClusterVersion)))
		}
		if row, _ := tx.Bucket([]byte(bucketKey)).Cursor().Last(); row != nil {
			last, _, err := splitRevision(row)
			if err != nil {
				return err
			}
			c.Revision = last.Main
		}
		if row := metaRow(tx, rowConfState); row != nil {
			return json.Unmarshal(row, &conf)
		}
		return nil
	})
	if err != nil {
		return c, err
	}
	err = f.each(ctx, bucketMembers, func(_, row []byte) error {
		var m Member
		err := json.Unmarshal(row, &m)
		// etcd before 3.5.20 does not note a promotion in this bucket.
		m.IsLearner = m.IsLearner && !slices.Contains(conf.Voters, m.ID)
		c.Members = append(c.Members, m)
		return err
	})
	slices.SortFunc(c.Members, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	return c, err
}

// MakeDatabase durably turns a file of [Writer] into the database of an etcd whose log begins after the given entry. The
// result names no version, so etcd 3.5 accepts it too.
func MakeDatabase(path string, index, term uint64) error {
	db, err := bbolt.Open(path, 0, &bbolt.Options{NoFreelistSync: true})
	if err != nil {
		return err
	}
	err = db.Update(func(tx *bbolt.Tx) error {
		meta := tx.Bucket([]byte(bucketMeta))
		return errors.Join(
			clearRemaining(tx.Bucket([]byte(bucketLease))),
			meta.Put([]byte(rowConsistentIndex), binary.BigEndian.AppendUint64(nil, index)),
			meta.Put([]byte(rowTerm), binary.BigEndian.AppendUint64(nil, term)),
			meta.Delete([]byte(rowStorageVersion)),
			tx.Bucket([]byte(bucketCluster)).Delete([]byte(rowClusterVersion)),
		)
	})
	return errors.Join(err, db.Close())
}

// clearRemaining gives each lease its full TTL. With default flags etcd never clears a stored remainder, so every renewal
// would give only that.
func clearRemaining(leases *bbolt.Bucket) error {
	rows := map[string][]byte{}
	err := leases.ForEach(func(key, value []byte) error {
		l, err := decodeLease(value)
		if l.Remaining != 0 {
			rows[string(key)] = Lease{ID: l.ID, TTL: l.TTL}.encode()
		}
		return err
	})
	for key, value := range rows {
		if err == nil {
			err = leases.Put([]byte(key), value)
		}
	}
	return err
}
