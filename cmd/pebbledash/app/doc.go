// Package app is the pebbledash server. It opens the sockets, runs the member and its gateway, and stops them on a
// signal. The command line and the subcommands are in cmd/pebbledash/internal/cli.
//
// Startup goes through Main and Run. A test may run several servers in one process: they share only the runtime's
// settings, the umask and the loggers of libraries.
//
// # Files
//
//	main.go                    the entry points of the program
//	server.go                  Run: the order of startup and shutdown
//	discover.go                discovery of a new cluster's members
//	datadir.go                 the data directory: checks before the first start, and advice after errors
//	join.go                    who may add itself with --join
//	systemd.go                 notifications to the service manager
//	listen.go                  the server's sockets
//	tls.go                     the server's certificates
//	security.go                new keys for tokens; findings about the peer port
//	member_server.go           the wiring of member, watch cache, gateway, operators' API and auto-compaction
//	corruption.go              the comparison with the other members' data at startup
//	repair.go                  a repair, and the restart of the process
//	convert.go                 the conversion of etcd's data directory
//	mirror.go                  the wiring of a mirror, and what the console says of it
//	recover.go                 the page that "members recover" asks
//	probes.go                  the probes during a repair or a conversion
//	audit.go                   the audit log and its webhook
//	planes.go                  the control planes of a member, and their warnings
//	checkup.go                 the checkup monitor
//	sweep.go                   periodic cleanup of idle resources
//
//	klog.go                    the logs of Kubernetes' libraries and of gRPC
//	metrics.go                 metrics of certificates and of operators' connections
//	tracing.go                 the trace exporter and its configuration file
//	runtime_limits.go          GOMAXPROCS, the runtime's monitor thread, and the cgroup's memory limit
//	memory_high.go             memory.high of cgroup v2, as a memory limit
//	cgroup.go                  the directories of the control group, and its CPU quota
//	gcpace.go                  the heap's headroom, which sets the pace of garbage collections
//	heap.go                    the return of unused heap when the process is idle
package app
