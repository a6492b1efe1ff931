// Package codec encodes the requests that members forward to the sequencer, and their results.
//
// An encoding is a version byte followed by the op or the result. All numbers are unsigned varints;
// negative ones are cast, and take ten bytes. Byte strings and lists are preceded by their length.
// The format is part of the protocol between members, and should not be changed; add a new version
// instead.
//
//	op              kind byte, and then
//	  range         flags (keys only, count only, and which of the next are
//	                there), key, end, [limit], [revision], [target, order: a byte
//	                each], [least and greatest mod, least and greatest create]
//	  put           flags, key, value, lease
//	  delete range  flags, key, end
//	  txn           compares, ops of success, ops of failure: a count each and
//	                then so many of them
//	  compact       revision
//	  lease grant   id, ttl
//	  lease revoke  id
//	  checkpoint    count, and so many of id and seconds
//	records         table, version, count, and so many of: flags (set), key, value
//	mirror          after, count and so many of lease and ttl, count and so many
//	                revisions, count and so many leases, compacted revision
//	  revision      revision, count, and so many of: flags (deleted), sub, key,
//	                and of one that is not deleted value, create, version, lease
//	compare         target and result: a byte each, key, end, number, value
//	result          flags (more, succeeded, and which of the next are there),
//	                revision, [kvs], [count], [previous kvs], [deleted],
//	                [results], [ttl]
//	kv              key, create, mod, version, value, lease
//
// Missing and empty lists or byte strings mean the same in every request and result. Both are
// decoded as nil.
//
// Decoders do not trust their input. They allocate in proportion to its size, and refuse anything
// unknown. The functions are safe for concurrent use.
package codec
