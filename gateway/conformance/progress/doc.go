// Package progress tests a feature that etcd lacks. A linearizable read of a key such as /registry/pods sends a
// progress notification to the watches on /registry/pods/ that accept such notifications. The tests check that this
// works on every member. They also check that a notification for revision N arrives after all events up to N.
package progress
