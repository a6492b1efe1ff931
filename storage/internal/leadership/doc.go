// Package leadership decides which member leads each group. A [Placer] reacts to lost leaders and stalled disks, and a
// [Handover] picks a successor at shutdown or on request. storage/member and package membership call them.
//
// # Invariants
//
//  1. A member that is known to lag or to be stopping is not chosen as the sequencer's successor.
//
// All methods may be called concurrently, but each loop runs only once.
package leadership
