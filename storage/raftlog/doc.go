// Package raftlog stores the raft logs of a member's groups in append-only files.
//
// Its main caller, storage/group, makes one synced write at a time, and reads only the entries that are
// not in its own cache. A file is called a segment, and holds the entries of all groups.
//
// When a segment is full, a new one is started. The new segment reuses the file of the oldest obsolete
// segment, because a sync takes half as long if the file does not grow.
//
// A segment is obsolete only when no group needs it, so an idle group could keep it forever. If such a
// group has few entries, they are copied to the new segment. If it has many, they stay in place.
//
// # Format
//
// The name of a segment is NUMBER-ID.log, both with 16 hexadecimal digits. Numbers ascend by one.
// The ID is random. A segment is a sequence of records, one for each write; the bytes after the
// last record are garbage. An unsynced write that only truncates becomes part of the next record.
// All numbers are big-endian.
//
//	record   ID (8), items, 'z', checksum (4)
//	item     kind (1), group (2), and by kind:
//	  'f'    number (8): the oldest segment that is needed; group is 0
//	  's'    index (8), term (8), last index (8), last term (8), length (2), hard state:
//	         the state of a log, which begins after index and ends at last index.
//	         Each segment begins with an 'f' item, and then one 's' item per group
//	  'r'    index (8), term (8): all entries are dropped, the log begins after index
//	  't'    index (8), term (8): the entries up to index are dropped
//	  'e'    index (8), term (8), type (1), length (4), checksum (4), data: an entry. It
//	         replaces all entries from its index on
//	  'h'    length (2), raft's hard state as protobuf
//
// Checksums are CRC-32C. A record's checksum covers the whole record except the entries' data. Each
// entry has its own checksum for its data. The format should not be changed.
//
// # Invariants
//
//  1. A record is written only when all earlier ones are synced. So only the last record of a segment
//     can be incomplete. If a complete record follows an incomplete one, the file is damaged.
//  2. The first record of a segment has the state of every group's log. So older segments are needed
//     only for their entries, and all segments before the oldest needed entry are obsolete.
//  3. A segment is overwritten only after a synced record has dropped all of the segment's entries.
//  4. Open syncs the data that it finds before relying on it, unless Config.ReadOnly is set.
//
// Write, Read and Load may be called concurrently.
package raftlog
