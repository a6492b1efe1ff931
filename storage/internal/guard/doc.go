// Package guard keeps an open member from doing harm with data that is damaged, rolled back or lost. storage/member calls it.
//
// The [Gate] keeps the member out of raft until its peers vouch for its log. The [FileCheck] reads all files in the
// background, and notices a deleted raft log. The [RepairFile] records that the member needs a repair, and the [Recovery]
// finishes one. After a restore on one member, the gate also keeps the old and the new cluster apart (succession.go).
// "Damage and repair" in docs/protocol.md explains why this is safe.
//
// # A rollback
//
// An operator puts yesterday's copy of member A's directory back. TestForgetfulMemberDoesNotVote in storage/member does that.
//
//  1. While A ran, it told B and C the synced position of its raft log, its mark. They keep it in their files SEEN.
//  2. A starts. Its files are intact and fit together, so it opens them. Its gate is closed, so it ignores raft.
//  3. A sends B the position with which it has started (Gate.exchange). B answers with the later one that it remembers.
//  4. So A has forgotten entries, and perhaps a vote. It stops, writes that to the file REPAIR, and restarts itself.
//  5. The next start finds that record, and waits until B and C are a healthy quorum. They give A a new ID, and A moves its
//     files to stray/ (storage/internal/bootstrap).
//  6. A joins as a learner, and copies the data. [Recovery.Finish] makes it a voter, and clears the record.
//
// # Invariants
//
//  1. A member that may have forgotten an entry or a vote does not help to elect a leader that lacks a committed entry.
//  2. Damage that no request reads stops a member with peers only once they can repair it.
//  3. Old files are deleted for their age only after the member has caught up.
//
// All methods may be called concurrently, except for [Gate.Close].
package guard
