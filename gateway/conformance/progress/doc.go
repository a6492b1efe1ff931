// Package progress tests a feature that etcd lacks: a read of a resource's root key, such as /registry/pods, sends
// progress notifications to the watches of that resource. This must work on every member. A notification must never
// arrive before an event at or below its revision.
package progress
