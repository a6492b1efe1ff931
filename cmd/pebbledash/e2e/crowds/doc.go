// Package crowds searches for overload that harms a cluster. It contains only tests, which need root and cgroup v1.
//
// A seed selects a draw: the members with their memory, flags and disks, two or three crowds, compactions, and a length.
// A bystander renews node leases, writes a Secret and watches both, as kube-apiserver does. A draw passes if:
//
//  1. No member exits.
//  2. No call of the bystander fails while a quorum has disks of 5 MB/s or more. A call is also excused if it begins
//     within five seconds after such a quorum has returned. laggards_test.go names two exceptions.
//  3. Each member serves again when the crowds have left.
//  4. The crowds have reached the members, and the limits were in force.
//
// The seed repeats the draw, but not the timing. The crowds and the bystander are child processes, and the bystander has a
// higher priority. Each crowd and the bystander have their own source address and, with TLS, their own certificate.
//
//	make crowds DRAWS=60 FIRST=1 PARALLEL=2
//	make crowds SEEDS=7,12
//	make row-crowds
//	go test ./cmd/pebbledash/e2e/crowds -v -run TestDraws -draws=60 -describe
//
// # Files
//
//	draw_test.go       the dimensions of a draw, and the combinations that are left out
//	laggards_test.go   what cannot be held at a member with worse disks than the others
//	words_test.go      a draw in words
//	coverage_test.go   checks that draws are repeatable, and cover all dimensions
//	main_test.go       flags, and the test that runs draws
//	trial_test.go      the steps of one draw
//	member_test.go     a member in its control group, and the samples of its memory and metrics
//	disk_test.go       disks that are slow or hang
//	child_test.go      child processes, and their connections
//	crowd_test.go      the crowds' process: compactions, pacing, and the tally of calls
//	writers_test.go    crowds that write
//	readers_test.go    crowds that watch, list, or take snapshots
//	rows_test.go       draws whose crowds send the rows of benchmarks/rows
//	bystander_test.go  the bystander's process
//	recovery_test.go   the checks after the crowds have left
//	verdict_test.go    the assertions, and the evidence
package crowds
