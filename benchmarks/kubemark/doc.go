//go:build linux

// Command kubemark runs a Kubernetes control plane and simulated nodes on Pebbledash or etcd, and puts them under load. It
// measures latencies at the clients and in kube-apiserver, and checks them against Kubernetes' SLOs. README.md explains
// how to run it.
//
// The program re-executes itself in a new network namespace, so that ports are always free and
// nothing is reachable from outside, except for the ports that -try prints.
//
// # Files
//
//	main.go          the network namespace, the order of turns, and the saving of reports
//	plan.go          flags and their defaults
//	plan_values.go   their values, as people type them
//	plan_check.go    their checks
//	turn.go          one run of the load on one store: its phases, its readings of counters, and its result
//	cluster.go       start and stop of the control plane and the nodes; waits until they are ready
//	hollow.go        kubemark's nodes, and removal of the files that they leave in /tmp
//	kwok.go          kwok's nodes; kwok.yaml has their behaviour
//	objects.go       nodes and pods of real sizes
//	store.go         the store's members and their resource usage
//	layout.go        their addresses and flags, also for split etcds
//	disks.go         their disks, which scenarios limit
//	external.go      a store that the user has started: the run's prefix, and its removal
//	tunnel.go        kube-apiserver's way out of the network namespace to that store
//	child.go         child processes and their logs
//	folder.go        the folder of a run, and what to do if it exists
//	owner.go         hands the files of a run as root to the user
//
//	load.go          the clients' requests and their rates
//	pace.go          repeats a call at an interval, and bounds the calls in flight
//	client.go        the kube-apiserver client, which also reads its metrics
//	call_stats.go    the calls' latencies and failures
//	operation.go     maintenance under load: restart, replacement, growth, restore
//	membership.go    commands for membership changes and snapshots
//	pod_watcher.go   measurement of pod startup time
//	lag_watchers.go  measurement of watch lag
//	series.go        measurements for each second of a run
//
//	scenario.go         trouble under load, and the recovery from it
//	storm.go            storms of events and of a custom resource
//	health.go           nodes that turn NotReady, and lost leader elections
//	scenario_report.go  the scenarios' tables and chart
//
//	ordinary.go   the fixed load of an ordinary cluster
//	residents.go  its pods that are in the store from the start
//
//	mirror.go  a mirror beside etcd, its lag, and its tables
//	drill.go   an undo from the mirror, and its promotion
//
//	try.go        a cluster that waits for the user
//	forward.go    the user's way into the network namespace
//	keeper.go     starts the members again that the user kills
//	operators.go  the operators' API behind kube-apiserver
//	claims.go     volumes for the user's claims
//
//	search.go         raises the load in steps
//	churn.go          the pods of a search
//	level.go          a step's measurements, its verdict, and the cause of a limit
//	search_report.go  the steps' table, and the answers
//
//	saturation.go    idle processors, free memory, and when a run measures the machine
//	slo.go           Kubernetes' SLOs, the kinds of request that they cover, and their verdicts
//	verdict.go       the few lines that end a load test
//	report.go        the text report: tables and sparklines
//	figures.go       the rows of its summary table
//	page.go          the HTML page, and the data of its plots
//	chart.go         draws lines and dots as SVG
//	machine.go       the description of machine, programs and command
//	progress.go      the status line and progress bar
package main
