// Package progress tests a feature that etcd lacks: reading a resource's root key makes the resource's watches report
// their progress. This must work on every member, and progress must never overtake events.
package progress
