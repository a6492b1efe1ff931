// Package liveness tests that a cluster keeps serving when links are cut or thin, and when disks are slow.
//
// The tests run whole members with the default timeouts. Only the network, the disks and the time are simulated
// (testing/synctest), so a bound in election timeouts holds however busy the machine is. A seed fixes the faults, but
// not the order in which goroutines run. The simulation in storage/group checks safety, and replays exactly.
//
// By default the tests take a sample of the cases. This command runs each case three times:
//
//	go test ./storage/member/liveness -rounds 3
package liveness
