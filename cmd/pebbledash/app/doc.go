// Package app is the pebbledash command. It turns options into a configuration, opens the sockets, sets up logging,
// runs the member and its gateway, and stops them on a signal. It also has the subcommands.
//
// Startup goes through Main, NewCommand and Run. A test may run several servers in one process: they share only the
// runtime's settings, the umask and the loggers of libraries.
//
// # Files
//
//	command.go                 Main, the root command, and exit codes
//	signal.go                  the signals that stop the process
//	server.go                  Run: the order of startup and shutdown
//	discover.go                discovery of a new cluster's members
//	datadir.go                 the data directory: checks before the first start, and advice after errors
//	umask.go                   the permissions of new files
//	systemd.go                 notifications to the service manager
//	listen.go                  the server's sockets
//	tls.go                     the server's certificates
//	member_server.go           the wiring of member, watch cache, gateway, operators' API and auto-compaction
//	corruption.go              the comparison with the other members' data at startup
//	repair.go                  a repair, and the restart of the process
//	convert.go                 the conversion of etcd's data directory, and "revert"
//	probes.go                  the probes during a repair or a conversion
//	audit.go                   the audit log and its webhook
//	planes.go                  the control planes of a member, and their warnings
//	checkup.go                 the checkup monitor
//	sweep.go                   periodic cleanup of idle resources
//
//	logger.go                  log files, and the JSON and text formats
//	logqueue.go                the queue for log lines while the output is blocked
//	journal.go                 logging to systemd's journal
//	klog.go                    the logs of Kubernetes' libraries and of gRPC
//	metrics.go                 metrics of the process, of certificates, and of operators' connections
//	tracing.go                 the trace exporter and its configuration file
//	runtime_limits.go          GOMAXPROCS, the runtime's monitor thread, and the cgroup's memory limit
//	gcpace.go                  the heap's headroom, which sets the pace of garbage collections
//	heap.go                    the return of unused heap when the process is idle
//
//	snapshot.go                "snapshot status" and "snapshot restore"
//	backup.go                  "backup" and "backup keygen"
//	backup_create.go           "backup create"
//	backup_follow.go           "backup follow", and its HTTP server
//	backup_list.go             "backup list", and the reports of backups
//	backup_prune.go            "backup prune", and the --keep flags
//	backup_rehearse.go         "backup rehearse"
//	backup_restore.go          "backup restore"
//	backup_plane.go            finds a control plane in a restored backup
//	backup_verify.go           "backup verify", and scratch directories
//	migrate.go                 the "migrate" commands, with their flags and progress
//	members.go                 "members wait" and "members shrink"
//	members_recover.go         "members recover", and the start that follows it
//	inspect.go                 the common part of the commands that read a stopped member's data directory
//	inspect_dump.go            "dump"
//	inspect_groups.go          "groups"
//	inspect_history.go         "history" itself, which prints a key's versions from a data directory
//	inspect_verify.go          "verify"
//	check.go                   "check"
//	salvage.go                 "salvage"
//	console.go                 "console"
//	find.go                    "find", at a member or through kube-apiserver
//	version.go                 "version", and the version of the build
//	manual.go                  "man" and "completion"
//	proxy_stubs.go             stubs for etcd's "gateway" and "grpc-proxy"
//
//	history_versions.go        "history versions"
//	history_changes.go         "history changes", and the table rows that "history versions" also prints
//	history_diff_manifests.go  "history diff" and "history manifests"
//	history_prefix.go          asks the store for the prefix of the control plane
//	history_decrypt.go         --encryption-provider-config
//	history_actions.go         deletions of namespaces and definitions, in "history changes" and "history apply"
//	history_purge.go           "history purge"
//	history_apply.go           "history apply": its flags, and the order of its steps
//	history_undorun.go         shows the plan of an undo, asks for confirmation, and carries it out
//	history_plan.go            the plan of "history apply", made from the changes in the history
//	history_flags.go           historyFlags: turns flags and arguments into targets, a selector and a reader
//	history_target.go          target: a range of keys to read
//	history_reader.go          historyReader: reads versions, and looks up custom resources
//	history_kube.go            the kubeconfig flags, and history reads through kube-apiserver
//	history_exists.go          errors for resources, namespaces and objects that are not in the history
//
//	subcommand.go              the common part of all subcommands: help, checks of arguments, and --write-out
//	client_flags.go            etcdctl's flags for endpoints and credentials
//	repository_flags.go        the flags that locate and open a backup repository
//	restore_flags.go           the flags of both restore commands that describe the new member
//	skipexisting.go            --skip-existing of both restore commands, and its staging directory
//	pager.go                   buffered output, the pager, and colours
//	progress.go                progress lines and bars
//	table.go                   tables, with or without borders
//	format.go                  keys, values, sizes, times and lease IDs as text, and keys as JSON
//	kubeyaml.go                stored values as YAML
//
// gateway/objects makes the diffs and manifests that the commands print. Package undo plans and carries out the changes
// of "history apply". gateway/historyclient parses moments, including those of "backup restore".
//
// tls.go uses gateway/serving to load and reload the server's certificates. The subcommands load their own certificates
// with pkg/pemfile, because gateway/dial reads no files.
package app
