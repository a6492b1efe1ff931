// Package snapshot moves data between etcd and Pebbledash, by snapshots in etcd's file format and by live
// migration, and compares everything that a client can see. It does the same with the released versions, and runs
// clusters of mixed versions (released_test.go). It has only tests.
package snapshot
