// Package released compares the program with the released versions, commits 58fbc72 and c6eac26.
// Everything that they offered must still exist and mean the same. It has only tests.
//
// Data of the released versions, and their members beside this one's, are in
// gateway/conformance/snapshot; their metrics are in gateway/conformance/metrics.
package released
