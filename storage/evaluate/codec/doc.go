// Package codec encodes the requests that members forward to the sequencer, and their results.
//
// A message is a version byte, followed by a request ("op") or a result. Integers are unsigned varints. A negative
// integer is cast to uint64, and takes ten bytes. Byte strings and lists are preceded by their length. The format is
// part of the protocol between members, and should not be changed; add a new version instead.
//
// The table lists the fields in order. "flags (a, b)" is a byte with the bits a and b. A field in [brackets] is
// optional, and a bit in the flags tells whether it is present.
//
//	op              kind byte, followed by one of:
//	  range         flags (keys only, count only, which optional fields follow),
//	                key, end, [limit], [revision], [target, order: a byte each],
//	                [min mod, max mod, min create, max create]
//	  put           flags, key, value, lease
//	  delete range  flags, key, end
//	  txn           list of compares, list of success ops, list of failure ops
//	  compact       revision
//	  lease grant   id, ttl
//	  lease revoke  id
//	  checkpoint    list of (id, seconds)
//	  records       table, version, list of records
//	  import        preceding revision, list of (lease, ttl), list of change lists,
//	                list of revoked leases, compacted revision
//	record          flags (set), key, value
//	change list     revision, list of changes
//	change          flags (deleted), sub revision, key, [value, create revision, version, lease]
//	                (a deletion ends after the key)
//	compare         target and result: a byte each, key, end, number, value
//	result          flags (more, succeeded, which optional fields follow),
//	                revision, [kvs], [count], [previous kvs], [deleted],
//	                [results], [ttl]
//	kv              key, create, mod, version, value, lease
//
// Empty lists and byte strings are decoded as nil. The one exception is the value of a record, where the flag "set"
// distinguishes an empty value from nil.
//
// Decoders do not trust their input. They allocate in proportion to its size, and refuse anything
// unknown. The functions are safe for concurrent use.
package codec
