// Package mirror tests "pebbledash mirror" with real processes, beside etcd and beside Pebbledash.
//
// TestSequences draws a source and a sequence of incidents from each seed, and writes to the source all the time.
// "make mirrors" runs many seeds. A seed repeats the incidents, but not their timing. Every sequence checks:
//
//  1. Whenever the mirror says that it is in step, its keys are those that the source had at that revision.
//  2. After each incident the mirror gets in step by itself. Its leases and users become the source's.
//  3. Each call that the source has counted is a read, or was made by the test.
//  4. A missed compaction is reported as a gap. The history from before a restore stays readable.
//  5. After a promotion no revision is given again, no watch resumes, and the mirror never follows again.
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
//	restore_test.go    restored and emptied sources
//	promote_test.go    promotions and planned moves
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
