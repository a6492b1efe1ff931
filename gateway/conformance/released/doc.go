// Package released compares the program with the released versions, commits 58fbc72 and c6eac26.
// Everything that they offered must still exist and mean the same. It has only tests.
//
// gateway/conformance/snapshot tests the data of released versions, and clusters of mixed versions.
// gateway/conformance/metrics tests their metrics.
package released
