// Package released compares the program under test with the previous release, the last in benchmarks/peers/releases.txt.
// Every feature of those versions must still exist, with the same meaning. The package has only tests.
//
// cmd/pebbledash/e2e/snapshot tests the data of the previous release, and clusters of mixed versions.
// cmd/pebbledash/e2e/metrics tests the metrics of the previous release.
package released
