// Package progress tests from outside that a read of a resource's root key makes the resource's watches
// report their progress, on every member and never ahead of events. etcd does not do this.
package progress
