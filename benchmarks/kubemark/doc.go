//go:build linux

// Command kubemark runs a Kubernetes control plane and hollow nodes on Pebbledash or etcd, and puts
// them under load. It compares the latencies that the clients and kube-apiserver observe with
// Kubernetes' SLOs. README.md explains how to run it.
//
// The program re-executes itself in a new network namespace, so that ports are always free and
// nothing is reachable from outside.
//
// # Files
//
//	main.go                      flags, the network namespace, and the order of turns
//	turn.go                      one run of the load on one store
//	cluster.go, node_cleanup.go  the control plane, hollow nodes, and their cleanup
//	store.go                     the store's members and their resource usage
//	child.go                     child processes and their logs
//
//	load.go, pace.go             the clients' requests and their rates
//	client.go, call_stats.go     the kube-apiserver client, and its latencies and failures
//	operation.go                 maintenance under load: restart, replacement, growth, restore
//	membership.go                commands for membership changes and snapshots
//	watchers.go                  measurement of pod startup time and watch lag
//	series.go                    measurements for each second of a run
//
//	slo.go                       Kubernetes' SLOs and their verdicts
//	report.go, figures.go        the text report and its summary table
//	page.go, chart.go            the HTML page and its SVG charts
//	machine.go                   the description of machine, programs and command
//	progress.go                  the status line and progress bar
package main
