// Package paused tests clusters whose members are all suspended at once, as on a suspended virtual machine. Unlike in
// etcd, the pause does not count against leases.
package paused
