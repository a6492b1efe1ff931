// Package bolt writes database files of bbolt, etcd's store, as one sequential stream. storage/snapshot uses it for
// snapshots in etcd's format. The package reads files only to check their structure ([Check]); go.etcd.io/bbolt does
// all other reading.
//
// # The format
//
// The format is that of bbolt v1.5.0 (internal/common: page.go, meta.go, bucket.go, inode.go) on a little-endian
// machine. A file consists of pages of PageSize bytes:
//
//	page 0, 1   two meta pages, each with the root, the page count and a checksum
//	page 2      the list of free pages, which is empty
//	page 3...   the trees of the buckets, then the tree of the bucket names
//
// Every page begins with 16 bytes: its number (8), its kind (2), its number of elements (2), and its number of overflow
// pages (4). A leaf or a branch then has 16 bytes for each element, followed by the keys and values:
//
//	leaf     flags (4), position (4), length of the key (4), of the value (4)
//	branch   position (4), length of the key (4), page (8)
//
// "position" is the distance in bytes from the element to its key. A branch element holds the first key and the page
// number of one child.
//
// # Two passes
//
// The meta pages come first in the file. But they hold the root and the page count, which are known only at the end. So
// the caller supplies all rows (key-value pairs) twice: [Plan] counts the pages, and [Write] writes them. A tree is
// built from the leaves up, with at most one page per level in memory.
//
// To avoid producing the rows twice, the caller may give Plan only the row count and the total size ([Writer.Reserve]).
// Plan then reserves pages for the worst case, so Write ends with leftover pages. bbolt requires every page to be in a
// tree or on the free list, and the free list has already been written. So Write attaches the leftover pages to the
// last bucket's root page, as overflow pages:
//
//	meta pages | free list | buckets | last bucket's root page + leftover pages | bucket names
//
// bbolt frees the leftover pages when it next rewrites that root page.
//
// # Invariants
//
//  1. Write produces exactly the planned layout, or fails.
//  2. A branch has at least two elements, because bbolt panics when it deletes from a page without siblings.
//  3. At most a sixteenth of a leaf's bytes is unused, except in the last leaf of a tree.
//
// Plan, Write and Check may be called concurrently. A Writer is not safe for concurrent use.
package bolt
