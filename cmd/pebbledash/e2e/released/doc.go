// Package released compares the program under test with the released versions in benchmarks/peers/releases.txt.
// Every feature of those versions must still exist, with the same meaning. The package has only tests.
//
// cmd/pebbledash/e2e/snapshot tests the data of released versions, and clusters of mixed versions.
// cmd/pebbledash/e2e/metrics tests the metrics of released versions.
package released
