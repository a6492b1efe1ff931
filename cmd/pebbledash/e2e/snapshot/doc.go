// Package snapshot tests moving data between etcd and Pebbledash, by snapshot files and by live migration. After a
// move, it compares everything that a client can see.
//
// It also tests moves to and from the previous release, and clusters of mixed versions (released_test.go), the same for
// amd64 and arm64 (architectures_test.go), and the salvage and repair of real processes (damage_test.go). The package
// has only tests.
package snapshot
