// Package disks runs a member on loop devices that are frozen or throttled. It has only tests, which need root.
// benchmarks/grid measures the latencies on such disks.
package disks
