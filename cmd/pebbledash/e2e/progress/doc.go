// Package progress tests a feature that etcd lacks. When a client reads a key such as /registry/pods linearizably, the
// watches on /registry/pods/ get a progress notification, if they accept such notifications. The tests check that this
// works on every member. They also check that a notification for revision N arrives after all events up to N.
package progress
