// Package mishaps does to real processes what operators do, on purpose or by mistake: it stops, wipes, copies, exchanges,
// restores and upgrades members, in short seeded sequences. It checks three things:
//
//  1. No start makes a write unrecoverable that was recoverable before it.
//  2. Where etcd serves the right data after the same steps, Pebbledash does too, or docs/operations/start.md names the
//     exception.
//  3. A member that does not serve says why, and its remedy works.
//
// "make mishaps" runs many sequences.
package mishaps
