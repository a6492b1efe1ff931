// Package snapshot writes and reads copies of the store in etcd's own file format, which "etcdctl snapshot save" writes
// and "etcdutl snapshot restore" reads. So data can move from etcd to Pebbledash and back.
//
// A file is a bbolt database (storage/bolt), followed by the SHA-256 of all bytes before it. NB: in most other
// packages, "snapshot" means a raft snapshot.
//
// # The buckets
//
// The buckets are those of etcd 3.7 (server/storage/schema, server/storage/mvcc):
//
//	bucket            key                                  value
//	key               main (8), '_', sub (8), maybe 't'    mvccpb.KeyValue; a tombstone ('t') has only the key
//	lease             id (8)                               leasepb.Lease: id, TTL, remaining TTL
//	meta              consistent_index, term               8 bytes: how far raft's log was applied
//	                  confState                            raft's configuration, as JSON
//	                  scheduledCompactRev                  revision (17): reads below it are refused
//	                  finishedCompactRev                   revision (17): rows below it are gone
//	                  storageVersion                       such as 3.6.0
//	members           id in hexadecimal                    a member, as JSON
//	members_removed   id in hexadecimal                    "removed"
//	cluster           clusterVersion                       such as 3.6.0
//	alarm, auth, authUsers, authRoles                      see Tables
//
// Integers are big-endian. The store's revision can be higher than that of its last change, for example after a restore
// with --bump-revision. To record the store's revision, the bucket "key" then ends with a tombstone of an empty key.
//
// # Invariants
//
//  1. A written file contains the store at one revision, with its history from the compacted
//     revision on.
//  2. Restoring a file and writing it again preserves the rows of the buckets "key" and "lease".
//  3. Writing and reading need memory only for a few pages, for the leases and for the small buckets. Writing also
//     holds two batches of versions (storage/mvcc/view_readahead.go). ReadStatus and File.HashKV are
//     exceptions: they hold all live keys.
//
// A restore ignores the list of cluster members in a file.
//
// A File and a Writer are not safe for concurrent use.
package snapshot
