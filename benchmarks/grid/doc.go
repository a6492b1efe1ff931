//go:build linux

// Command grid measures Pebbledash beside etcd on a grid of disks, values and loads, and judges each cell. It needs root.
// ../README.md explains the cells, the columns and the verdict.
//
// The main process runs the load. The clients of the quiet resources, and the server of a disk with slow syncs, are
// child processes with a higher priority.
//
//	main.go              the order of cells and of their repetitions; saves the results
//	plan.go              flags
//	cell.go              the disks and values, their names, and the size of a burst
//	long.go              the long cells, their compactions, and the metrics that they follow
//	isolation.go         the isolation cells, which also run on split etcds, and their storm
//	timeline.go          the course of such a storm, second by second
//	run.go               one store in one cell: start, prefill, calm, load
//	site.go              one cluster on its disks; split etcds have two
//	disks.go             mounts and limits the members' disks, and reads their counters
//	probe.go             checks the time of a slow sync
//	resource.go          the objects of one resource, and the requests that write them
//	load.go              the loads, and the writers whose rate is measured
//	quiet.go             the writers whose latency is measured
//	watch.go             their watches
//	child.go             starts child processes
//	verdict.go           the limits that a cell must meet, and the median of its runs
//	report.go            the table and its summary
//	isolation_report.go  the summary and the aims of the isolation cells
package main
