// Package snapshot reads and writes etcd's snapshot files, the kind that "etcdctl snapshot save" produces. These files
// let data move from etcd to Pebbledash and back.
//
// A file is a bbolt database (storage/bolt), followed by the SHA-256 of all bytes before it. NB: in most other
// packages, "snapshot" means a raft snapshot.
//
// # Files
//
//	format.go       the names of buckets and rows, and the types and encodings of the rows
//	write.go        Writer: plans and writes a file
//	file.go         File: opens a file, verifies its SHA-256 or its pages, and reads its buckets
//	amend.go        adds the writes of etcd's log to a File, in memory
//	database.go     the file as the database in etcd's data directory
//	hash.go         checksums of a file's data: HashKV and Fingerprint
//	content.go      the checksums that members compare in a conversion
//	quotas.go       the stored quotas of control planes, which etcd does not have
//	status.go       the result of "snapshot status"
//	packed.go       unpacks archives and compressed files
//	readahead_*.go  asks the kernel to read ahead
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
//	                  pebbledashQuotas                     Quotas, as JSON; only if there are any
//	members           id in hexadecimal                    a member, as JSON
//	members_removed   id in hexadecimal                    "removed"
//	cluster           clusterVersion                       such as 3.6.0
//	alarm, auth, authUsers, authRoles                      see Tables
//
// Numbers in parentheses are sizes in bytes. Integers are big-endian. "main" and "sub" are the two parts of a revision.
//
// A reader takes the store's revision from the last row of the bucket "key". But a store's revision can be higher than
// that of its last change, for example after a restore with --bump-revision. In that case the bucket ends with a
// placeholder row at the store's revision: a tombstone with an empty key.
//
// # Invariants
//
//  1. A written file contains the store at one revision, with all versions from the compacted
//     revision on.
//  2. Restoring a file and writing it again preserves the rows of the buckets "key" and "lease".
//  3. Keys and values are streamed. Memory holds only a few pages, the leases, the small buckets and, when writing, two
//     batches of versions. The exceptions are ReadStatus and the checksums, which need memory for each live key.
//
// A restore ignores the list of cluster members in a file.
//
// A File and a Writer are not safe for concurrent use.
package snapshot
