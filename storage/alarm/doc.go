// Package alarm defines the cluster's alarms, and converts them to and from the format of etcd's snapshots. Each alarm
// is a row in a table of records, which the core raft group replicates (storage/mvcc/records.go). The gateway raises
// and enforces the alarms.
//
// Rows have empty values. A row's name describes the alarm. These names are stored on disk, and should not be changed:
//
//	NOSPACE/<member>    the store has reached its quota
//	CORRUPT/<member>    the member's data is corrupt
//
// Member IDs are hexadecimal. Other rows are no alarms. That includes NOSPACE/<member>/<group>, which v0.4.0 stores at
// a group's quota.
package alarm
