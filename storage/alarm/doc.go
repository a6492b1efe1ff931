// Package alarm defines the cluster's alarms, and converts them to and from the format of etcd's snapshots.
// Alarms are records in core's state (storage/mvcc/records.go). The gateway raises and enforces them.
//
// A row has no value. Its name is part of the file format:
//
//	NOSPACE/<member>            the store has reached its quota
//	NOSPACE/<member>/<group>    a group has reached its quota
//	CORRUPT/<member>            the member's data is corrupt
//
// Member IDs are hexadecimal.
package alarm
