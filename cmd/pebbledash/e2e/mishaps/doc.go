// Package mishaps does to real processes what operators do, on purpose or by mistake, in short seeded sequences. It has
// only tests. "make mishaps" runs many sequences.
//
// TestSequences stops, wipes, copies, exchanges, restores and upgrades members. It checks three things:
//
//  1. No start makes a write unrecoverable that was recoverable before it.
//  2. Where etcd serves the right data after the same steps, Pebbledash does too, or docs/operations/start.md names the
//     exception.
//  3. A member that does not serve says why, and its remedy works.
//
// TestContainers runs members in mount namespaces, below a supervisor. Their volumes are mounted at any level, or not at all,
// and have several file systems. They get lost, come late, fill up, and are replaced, copied or restored, while a client
// saves snapshots. Raft logs are copied and deleted. It checks:
//
//  4. A member that serves has every acknowledged write. After each step all members serve. At a new place they may need
//     "members repair" once, and elsewhere no person.
//  5. A member whose volume is missing does not serve, and exits with an error. So a rollout stops at the first member.
//  6. An intact copy at another path serves with the same ID.
//  7. A snapshot stops no member. One of a member that serves has every acknowledged write.
//  8. A member advises a destructive step only if it cannot know that the step is needless.
//  9. "salvage" reads no log of another store.
//
// As root, its disks are loop devices with ext4, or with XFS, btrfs or exFAT where the tools are installed. Otherwise they are
// tmpfs in a user namespace, so no disk turns into memory.
// Without namespaces it is skipped.
//
// TestJoins adds members with --join, retires them and restores them, with kills, repeats and wrong addresses. A client writes to every
// host all the time. It checks:
//
//  10. After each step every member has every write that any host has acknowledged, and that no restore has given up.
//     So no second cluster has taken one.
//  11. The voters are exactly those that have joined, and were not retired. A stranger and a retired member stay out.
//
// # Files
//
//	mishaps_test.go           TestSequences: what a seed draws, and the comparison with etcd
//	site_test.go              hosts, their processes, and the client
//	steps_test.go             the steps of TestSequences
//	volumes_test.go           copies and damage of files, and what salvage finds in them
//	remedies_test.go          the operator who follows the members' advice
//	commands_test.go          fixed sequences for single commands
//	joins_test.go             TestJoins
//	containers_linux_test.go  TestContainers: what a seed draws
//	mounts_linux_test.go      disks, volumes and mount namespaces
//	fleet_linux_test.go       the supervisor, and the checks that always apply
//	incidents_linux_test.go   the steps of TestContainers
//	places_linux_test.go      those of its steps that lead to new places
//	mountinfo_linux_test.go   a host with very many mounts
//	upgrade_linux_test.go     a rolling upgrade in containers, and back
package mishaps
