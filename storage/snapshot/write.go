package snapshot

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"

	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/bolt"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// fileVersion is the etcd version written to snapshot files. Both etcd 3.6 and 3.7 accept it. A higher version would be
// refused by 3.6.
const fileVersion = "3.6.0"

// Source is the content of a snapshot.
type Source struct {
	// View provides the keys, the leases, the quotas, and the position up to which the core raft group has applied its log.
	View *mvcc.View
	// Voters, Learners, Members and Removed describe the current and the former members.
	Voters, Learners []uint64
	Members          []Member
	Removed          []uint64
	// Tables holds the rows of the bbolt buckets "alarm", "auth", "authRoles" and "authUsers".
	Tables Tables
	// KeyPrefix, if set, limits the snapshot to the keys that begin with it, and to their leases. It then has no quotas.
	KeyPrefix []byte
}

// TablesOf returns the users, roles and alarms of a view, for [Source.Tables].
func TablesOf(view *mvcc.View) (Tables, error) {
	version, rows, err := view.Records(auth.Table)
	if err != nil {
		return nil, err
	}
	users, err := auth.Load(version, rows)
	if err != nil {
		return nil, err
	}
	tables, err := users.Buckets()
	if err != nil {
		return nil, err
	}
	_, alarms, err := view.Records(alarm.Table)
	maps.Copy(tables, alarm.Buckets(alarms))
	return tables, err
}

const writeBufferBytes = 64 << 10

// Writer writes a snapshot. It is not safe for concurrent use.
type Writer struct {
	src    Source
	layout bolt.Layout
	leases []Lease
	// leaseIDs has the IDs in Writer.leases, and tells for each whether a key in the snapshot uses it.
	leaseIDs map[int64]bool
	// These fields count the rows in the bbolt bucket named "key", and bound their bytes.
	rows, bytes int64
}

// New plans the layout of a snapshot. The caller owns src.View, and must keep it open until the snapshot is written.
func New(ctx context.Context, src Source) (*Writer, error) {
	wr := &Writer{src: src, leaseIDs: map[int64]bool{}}
	err := src.View.Leases(func(id, ttl, remaining int64) {
		wr.leases = append(wr.leases, Lease{id, ttl, remaining})
		wr.leaseIDs[id] = false
	})
	if err != nil {
		return nil, err
	}
	if err := src.View.Outlines(ctx, wr.count); err != nil {
		return nil, fmt.Errorf("snapshot: %w", err)
	}
	if len(src.KeyPrefix) > 0 {
		wr.leases = slices.DeleteFunc(wr.leases, func(l Lease) bool { return !wr.leaseIDs[l.ID] })
	}
	wr.layout, err = bolt.Plan(func(w *bolt.Writer) error {
		return wr.fill(w, func() error { return w.Reserve(wr.rows+1, wr.bytes+revisionLen+1, revisionLen+1) })
	})
	if err != nil {
		return nil, fmt.Errorf("snapshot: %w", err)
	}
	return wr, nil
}

// Size returns how many bytes Write writes.
func (wr *Writer) Size() int64 { return wr.layout.Size() + sha256.Size }

// Write writes the snapshot file to out. It may be called more than once.
func (wr *Writer) Write(ctx context.Context, out io.Writer) error {
	sum := sha256.New()
	buf := bufio.NewWriterSize(io.MultiWriter(out, sum), writeBufferBytes)
	err := bolt.Write(buf, wr.layout, func(w *bolt.Writer) error {
		return wr.fill(w, func() error { return wr.fillKeys(ctx, w) })
	})
	if err == nil {
		err = buf.Flush()
	}
	if err == nil {
		_, err = out.Write(sum.Sum(nil))
	}
	if err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	return nil
}

// revokedTTL is the TTL, in seconds, for a lease that was revoked after the snapshot's revision. Keys in the snapshot
// refer to the lease, but its real TTL is no longer known.
const revokedTTL = 1

// count adds v to wr.rows and wr.bytes, the totals of the bucket "key". Versions arrive in key order.
func (wr *Writer) count(v *mvcc.Outline) {
	if !bytes.HasPrefix(v.Key, wr.src.KeyPrefix) {
		return
	}
	wr.rows++
	wr.bytes += int64(maxRowSize(v))
	if v.Lease != 0 {
		wr.noteLease(v.Lease)
	}
}

// noteLease adds a live key's lease to the snapshot, unless the lease is already there.
func (wr *Writer) noteLease(id int64) {
	_, isKnown := wr.leaseIDs[id]
	wr.leaseIDs[id] = true
	if isKnown {
		return
	}
	// The lease was revoked after the snapshot's revision, but a key in the snapshot still uses it. Add the lease with
	// a short TTL, so that its keys expire soon after a restore.
	at, _ := slices.BinarySearchFunc(wr.leases, id, func(l Lease, id int64) int {
		return cmp.Compare(uint64(l.ID), uint64(id))
	})
	wr.leases = slices.Insert(wr.leases, at, Lease{ID: id, TTL: revokedTTL})
}

// fill writes all buckets. It calls writeKeys for the rows of the bucket "key".
func (wr *Writer) fill(w *bolt.Writer, writeKeys func() error) error {
	for _, bucket := range []string{bucketAlarm, bucketAuth, bucketAuthRoles, bucketAuthUsers} {
		if err := fillRows(w, bucket, wr.src.Tables[bucket]); err != nil {
			return err
		}
	}
	if err := fillRows(w, bucketCluster, map[string][]byte{rowClusterVersion: []byte(fileVersion)}); err != nil {
		return err
	}
	if err := w.Bucket(bucketKey); err != nil {
		return err
	}
	if err := writeKeys(); err != nil {
		return err
	}
	if err := w.Bucket(bucketLease); err != nil {
		return err
	}
	for _, l := range wr.leases {
		if err := w.Set(binary.BigEndian.AppendUint64(nil, uint64(l.ID)), l.encode()); err != nil {
			return err
		}
	}
	return wr.fillCluster(w)
}

func (wr *Writer) fillKeys(ctx context.Context, w *bolt.Writer) error {
	view := wr.src.View
	var last int64
	var key []byte
	err := view.Versions(ctx, func(v *mvcc.Version) error {
		if !bytes.HasPrefix(v.Key, wr.src.KeyPrefix) {
			return nil
		}
		last = max(last, v.Rev.Main)
		key = appendRevision(key[:0], v.Rev)
		if v.Tombstone {
			key = append(key, tombstoneMark)
		}
		return w.Put(key, versionSize(v), func(dst []byte) []byte { return appendVersion(dst, v) })
	})
	if err == nil && last < view.Revision && view.Revision > mvcc.FirstRevision {
		key = append(appendRevision(key[:0], mvcc.Revision{Main: view.Revision}), tombstoneMark)
		err = w.Set(key, nil)
	}
	return err
}

// fillCluster writes the cluster's membership and metadata to the snapshot.
func (wr *Writer) fillCluster(w *bolt.Writer) error {
	members := map[string][]byte{}
	removed := map[string][]byte{}
	for _, m := range wr.src.Members {
		row, err := json.Marshal(m)
		if err != nil {
			return err
		}
		members[strconv.FormatUint(m.ID, 16)] = row
	}
	for _, id := range wr.src.Removed {
		removed[strconv.FormatUint(id, 16)] = []byte("removed")
	}
	conf, err := json.Marshal(confState{Voters: wr.src.Voters, Learners: wr.src.Learners})
	if err != nil {
		return err
	}
	view := wr.src.View
	applied := view.Applied()
	meta := map[string][]byte{
		rowConfState:       conf,
		rowConsistentIndex: binary.BigEndian.AppendUint64(nil, applied.Index),
		rowTerm:            binary.BigEndian.AppendUint64(nil, applied.Term),
		rowStorageVersion:  []byte(fileVersion),
	}
	if view.Compacted > 0 {
		meta[rowScheduledCompact] = appendRevision(nil, mvcc.Revision{Main: view.Compacted})
	}
	if view.Scrubbed > 0 {
		meta[rowFinishedCompact] = appendRevision(nil, mvcc.Revision{Main: view.Scrubbed})
	}
	if len(wr.src.KeyPrefix) == 0 {
		if err := addQuotas(meta, view); err != nil {
			return err
		}
	}
	if err := fillRows(w, bucketMembers, members); err != nil {
		return err
	}
	if err := fillRows(w, bucketMembersRemoved, removed); err != nil {
		return err
	}
	return fillRows(w, bucketMeta, meta)
}

func fillRows(w *bolt.Writer, bucket string, rows map[string][]byte) error {
	if err := w.Bucket(bucket); err != nil {
		return err
	}
	for _, k := range slices.Sorted(maps.Keys(rows)) {
		if err := w.Set([]byte(k), rows[k]); err != nil {
			return err
		}
	}
	return nil
}
