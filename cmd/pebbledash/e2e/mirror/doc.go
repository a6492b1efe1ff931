// Package mirror tests "pebbledash mirror" with real processes, beside etcd and beside Pebbledash.
//
// TestSequences draws a source and a sequence of incidents from each seed, and writes to the source all the time.
// "make mirrors" runs many seeds. A seed repeats the incidents, but not their timing. Every sequence checks:
//
//  1. Whenever the mirror says that it is in step, its keys are those that the source had at that revision.
//  2. After each incident the mirror gets in step by itself, and after a restore by one command. Its leases and users
//     become the source's.
//  3. Each call that the source has counted is a read, or was made by the test. No watch catches up from far behind, and no
//     download holds up a defragmentation.
//  4. A missed compaction is reported as a gap, and a missed time is refused.
//  5. The mirror keeps its copy while its source is restored, or another store answers. An earlier copy stays readable.
//  6. A right ends without a snapshot, and does not reach back. A refused mirror admits nobody. A purge lasts.
//  7. Silence permits no promotion. After one, no revision is given again, no watch resumes, the mirror never follows again,
//     and it reports the source's return.
//
// The flag -incident runs one kind of incident. PEBBLEDASH_OLDER_ETCD names a folder with another etcd and etcdutl.
//
// The other tests are about what no sequence draws.
//
// # Files
//
//	main_test.go       the programs, and how the tests run commands and wait
//	source_test.go     the source's members, their certificates, and the calls that they have counted
//	link_test.go       the network between the mirror and a member
//	mirror_test.go     the mirror's process and its status
//	contents_test.go   the keys, leases and users of a store, as text
//	sequence_test.go   TestSequences: what is drawn, and what is checked
//	writes_test.go     random writes, and the record of the source's keys at each revision
//	incidents_test.go  kills, cuts, gaps, renewals and replaced members
//	harm_test.go       long absences, defragmentations and alarms
//	rights_test.go     changing users and passwords, also during a migration
//	address_test.go    addresses that lead to the mirror, or to a second cluster
//	restore_test.go    restored and emptied sources
//	promote_test.go    promotions and planned moves
//	grow_test.go       a promoted mirror among other members
//	guards_test.go     what a mirror refuses, and who can read it
//	admit_test.go      the certificates that a mirror admits
//	kubeadm_test.go    its defaults on the nodes of kubeadm
//	settings_test.go   its variables, as people write them
//	console_test.go    what its console shows and suggests
//	recovery_test.go   a changed or lost source, a damaged copy, and the clients of a mirror that is behind
//	follow_test.go     large revisions, errors, comparisons, and the commands that read
//	times_test.go      the times that a mirror has not seen, in its history and its backups
//	purge_test.go      purges, and the history of an earlier copy
package mirror
