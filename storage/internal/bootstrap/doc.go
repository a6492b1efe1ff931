// Package bootstrap brings a data directory into a state in which a member can open it. [Run] surveys the directory, asks
// [startup.Next] for one step, carries it out, and begins again. [Restore] makes a directory from a backup. A [Succession]
// moves a stopped member to a cluster that is restored on one member.
//
// # Invariants
//
//  1. Every step may be interrupted, and the next start goes on from what is on the disk.
//  2. A member that waits keeps looking. If its files are exchanged, it forgets all that it has concluded.
//  3. A member stores its new ID before the cluster may remove the old one, and moves its files only after that.
//
// One call of Run or Restore may be in progress for a directory.
package bootstrap
