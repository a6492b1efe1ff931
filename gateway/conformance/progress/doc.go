// Package progress tests a feature that etcd lacks. When a client reads a key such as /registry/pods, every watch on
// the prefix /registry/pods/ gets a progress notification. The tests check that this works on every member. They also
// check that a notification for revision N arrives after all events up to N.
package progress
