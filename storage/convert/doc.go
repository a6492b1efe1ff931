// Package convert turns the data directories of an etcd cluster into Pebbledash's, in place, and back. The server calls
// it before it opens a member. "Converting from etcd, and back" in docs/protocol.md has the steps.
//
// # Files
//
//	folder.go          Folder: the names in member/, and what a start must do there
//	peers.go           the calls between members
//	converter.go       waits for all members, and decides
//	vote.go            finds the content on which a majority agrees
//	restored.go        directories from etcdutl, which need only a majority
//	dryrun.go          the first steps while etcd runs, for "pebbledash check"
//	build.go           imports etcd's data, or copies the result from another member
//	install.go         exchanges the files after a decision, in both directions
//	rehearse.go        tries that exchange before the decision
//	owner.go           root and etcd's user
//	revert.go          the members' agreement to return to etcd
//	revert_check.go    what the members check before they stop serving, and in a dry run
//	export.go          writes etcd's files
//	request.go         how "pebbledash revert" reaches the member
//
// # Invariants
//
//  1. etcd's files are unchanged, and etcd can start, until every member has the converted data on disk.
//  2. No member serves before etcd is unable to start on every member.
//  3. No member gives its directory to etcd before all have stopped serving, and have written the same data for etcd.
//  4. A member notes a decision by renaming one directory. Every later step can be repeated.
//  5. The old store's files are moved to stray/, and are never deleted.
//  6. A majority of the members had the content that is converted.
//
// If etcd has never had a leader, a majority stands for "every member".
//
// etcd's cluster gets a new ID on the way back, so that it refuses members with directories from before the conversion.
//
// A Folder may be used concurrently, and by several processes. The methods that change the store lock it.
package convert
