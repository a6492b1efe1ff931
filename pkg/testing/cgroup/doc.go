// Package cgroup makes control groups, so that tests and benchmarks can limit the memory and the disks of the programs that
// they start. It works with cgroup v1 and v2, and needs Linux and root.
//
// All methods may be called concurrently.
package cgroup
