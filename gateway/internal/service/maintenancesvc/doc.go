// Package maintenancesvc implements the Maintenance service: status, checksums, alarms and snapshots. Package gateway
// creates and registers the server, and runs the [CorruptionMonitor].
//
// All methods may be called concurrently.
package maintenancesvc
