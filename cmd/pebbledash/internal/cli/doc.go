// Package cli is the command line of pebbledash: the root command, the exit codes and all subcommands. The root command
// turns flags and variables into the server's configuration, and passes it to a function of package app.
//
// # Files
//
//	command.go                 Main, the root command, and exit codes
//	signal.go                  the signals that stop the process
//	umask.go                   the permissions of new files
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
//	members_recover.go         "members recover"
//	quota.go                   the "quota" commands
//	revert.go                  "revert"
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
//	history_purge_matches.go   finds and counts the versions that a purge selects
//	history_apply.go           "history apply": its flags, and the order of its steps
//	history_undorun.go         shows the plan of an undo, asks for confirmation, and carries it out
//	history_plan.go            the plan of "history apply", made from the changes in the history
//	history_flags.go           historyFlags: turns flags and arguments into targets, a selector and a reader
//	history_conflicts.go       errors for flags that contradict the arguments or the kind of connection
//	history_target.go          target: a range of keys to read
//	history_reader.go          historyReader: reads versions, and looks up custom resources
//	history_kube.go            the kubeconfig flags, and history reads through kube-apiserver
//	history_exists.go          errors for resources, namespaces and objects that are not in the history
//
//	subcommand.go              the common part of all subcommands: help, checks of arguments, and --write-out
//	modes.go                   the flags that each command obeys or refuses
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
// The subcommands load their certificates with pkg/pemfile, because gateway/dial reads no files.
package cli
