// Package cli is the command line of pebbledash: the root command, the exit codes, and the subcommands that manage a
// cluster. The root command turns flags and variables into the server's configuration, and passes it to a function of
// package app.
//
// # Files
//
//	command.go          Main, the root command, and exit codes
//	local.go            parses the settings of a member or a mirror on this machine
//	signal.go           the signals that stop the process
//	umask.go            the permissions of new files
//	migrate.go          the "migrate" commands, with their flags and progress
//	migrate_connect.go  how they reach the two clusters
//	migrate_single.go   their flags and results for single resources
//	side_flags.go       the flags for the source or the destination of a migration or a mirror
//	mirror.go           "mirror": its flags and variables
//	mirror_defaults.go  its ports and certificates, where no flag gives them
//	mirror_kubeadm.go   what the files of a node of kubeadm say of its etcd
//	mirror_admit.go     the certificates that it admits
//	mirror_control.go   "mirror status", "mirror compare" and "mirror promote"
//	mirror_reset.go     "mirror reset"
//	mirror_status.go    the status of a mirror, for people and as JSON
//	members.go          "members wait" and "members shrink"
//	members_recover.go  "members recover"
//	members_repair.go   "members repair"
//	members_retire.go   "members retire"
//	quota.go            the "quota" commands
//	quota_list.go       finds quotas that are too small or lost, for these and other commands
//	restore.go          "restore"
//	revert.go           "revert"
//	check.go            "check"
//	console.go          "console"
//	version.go          "version", and the version of the build
//	manual.go           "man" and "completion"
//	proxy_stubs.go      stubs for etcd's "gateway" and "grpc-proxy"
//	modes.go            the flags that each command obeys or refuses
//
// The other subcommands are in backupcmd, historycmd, inspectcmd and statuscmd. All use the packages subcommand, connect and
// display. Tests that run a whole command line are in this package.
package cli
