// Package app is the pebbledash command. It turns options into a configuration, opens the sockets, sets up logging,
// runs the member and its gateway, and stops them on a signal. It also has the subcommands.
//
// Startup goes through Main, NewCommand and Run. A test may run several servers in one process: they share only the
// runtime's settings, the umask and the loggers of libraries.
//
// # Files
//
//	command.go, signal.go                                  the root command, exit codes, and signals
//	server.go, discover.go, umask.go, systemd.go           start and stop: data directory, discovery, systemd
//	listen.go, tls.go                                      the server's sockets and certificates
//	member_server.go                                       the wiring of member, watch cache and gateway
//	audit.go, checkup.go, sweep.go                         audit log, checkup monitor, and cleanup of idle resources
//	logger.go, journal.go, klog.go                         log formats, log outputs, and the logs of libraries
//	metrics.go, tracing.go                                 process metrics and the trace exporter
//	runtime_limits.go, gcpace.go, heap.go, code_pages*.go  tuning of GOMAXPROCS, garbage collection and memory use
//
//	snapshot.go, skipexisting.go                           the "snapshot" commands, and the flags of all restores
//	backup*.go                                             the "backup" commands
//	migrate.go                                             the "migrate" commands
//	inspect*.go                                            offline commands: "dump", "groups", "history", "verify"
//	history_reader.go, history_exists.go                   selection and reading of objects in the history
//	history_kube.go                                        history reads through kube-apiserver
//	history_changes.go, history_diff_manifests.go          "history" subcommands: versions, changes, diff, manifests
//	history_apply.go, history_plan.go                      the "history apply" command
//	find.go                                                the "find" command
//	version.go, manual.go, proxy_stubs.go                  "version", "man", "completion", and stubs for etcd's proxies
//
//	client_flags.go                                        etcdctl's flags for endpoints and credentials
//	pager.go, progress.go, kubeyaml.go                     terminal output: pager, colours, progress bars, YAML
//
// gateway/objects makes the diffs and manifests that the commands print. Package undo plans and carries out the changes
// of "history apply". gateway/historyclient parses moments, including those of "backup restore".
//
// tls.go uses gateway/serving to load and reload the server's certificates. The subcommands load their own certificates
// with pkg/pemfile, because gateway/dial reads no files.
package app
