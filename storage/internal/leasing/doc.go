// Package leasing connects storage/lease to the cluster. storage/member passes core's changes to [Leases], whose
// journal keeps them for backups. A [Keeper] renews and expires leases.
//
// # Invariants
//
//  1. Only the sequencer renews and expires leases. Other members ask it.
//  2. Leases age only while the sequencer can serve renewals ([Keeper.ReportServing]).
//
// One goroutine at a time passes changes. The other methods may be called concurrently, but each loop runs only once.
package leasing
