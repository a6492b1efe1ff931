// Package raftlog stores the raft logs of a member's groups in append-only files.
//
// All groups append to the same file, called a segment. When it is full, a new segment is started. The main caller,
// storage/group, makes one synced write at a time.
//
// A segment becomes obsolete once every group has dropped its entries in that segment. The file is then reused for a
// new segment, because a sync is twice as fast if the file does not grow.
//
// An idle group drops no entries, so it could keep an old segment in use forever. To free that segment, the group's
// entries are copied to the newest segment, provided that they are few.
//
// # Format
//
// A segment's file is named NUMBER-ID.log. NUMBER counts up by one, ID is random, and each has 16 hexadecimal digits.
//
// A segment is a sequence of records. The rest of the file is unused, and may hold old data. Each write adds one
// record. The exception is an unsynced write that contains only truncations: these are saved with the next record. The
// layout below gives each field's size in bytes, in parentheses. All numbers are big-endian.
//
//	record   ID (8), items, 'z', checksum (4)
//	item     kind (1), group (2), and then fields that depend on the kind:
//	  'f'    number (8): the number of the oldest segment that is still needed. The group field is 0
//	  's'    index (8), term (8), last index (8), last term (8), length (2), hard state:
//	         a summary of a group's log, whose entries are those in (index, last index].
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
// # Files
//
//	files.go     Files and the types of its API; opening, closing, and reading entries
//	write.go     writing changes as one record, and applying them in memory
//	load.go      replaying the segments for Open, and detecting damage
//	mark.go      the Mark, which tells a damaged end of the log from a torn write
//	check.go     verification of the files while they are in use
//	remains.go   reading what is left of damaged files
//	mend.go      writing a new log from those remains, if they lack nothing that is needed
//	grouplog.go  the in-memory index of one group's entries
//	segment.go   naming, starting, preallocating, reusing and removing segments; copying an idle group's entries
//	erase.go     removing the bytes of dropped entries from the disk
//	record.go    encoding and decoding of records
//
// # Invariants
//
//  1. A record is written only when all earlier ones are synced. So only the last record of a segment
//     can be incomplete. If a complete record follows an incomplete one, the file is damaged.
//  2. The first record of a segment has a summary of every group's log. So older segments are needed
//     only for their entries, and all segments before the oldest needed entry are obsolete.
//  3. A segment is overwritten only after a synced record has dropped all of the segment's entries.
//  4. Open syncs the data that it finds before relying on it, unless Config.ReadOnly is set.
//  5. The stored [Mark] is never ahead of the synced records. It is written after each sync, before Write returns.
//     So a log that ends before the mark is damaged. The mark can lack a synced record after a power cut, and with
//     [Files.StoreMarkInBackground] after any crash.
//
// Write, Read and Load may be called concurrently.
package raftlog
