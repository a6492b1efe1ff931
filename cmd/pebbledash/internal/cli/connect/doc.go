// Package connect has the flags with which subcommands reach members and backup repositories. Where flags are missing, it
// finds the member on this machine. It loads certificates with pkg/pemfile, because gateway/dial reads no files.
//
// # Invariants
//
//  1. A flag wins over its variable, and both win over anything that is found.
//  2. A certificate that was found is used only if all endpoints belong to the member with which it was found.
//  3. Only files and processes of root and of the command's own user describe a member.
//  4. A description that cannot be read stays a candidate. Its error ends a command that might have meant it.
//  5. A command that changes something does not pass over a server at its default endpoint, unless that is known to be etcd.
//
// # Files
//
//	client_flags.go      etcdctl's flags and variables
//	choose.go            chooses a local member, and fills in the flags
//	member.go            a member on this machine
//	layouts.go           finds members in the files of kubeadm and systemd
//	processes.go         finds members among the processes, as in a pod of the chart
//	trust.go             reads only files that no other user can have written
//	access.go            a member's URL, and the certificates for it
//	repository_flags.go  the flags of a backup repository
//	lock_wait.go         waits for a repository that is in use
//	restore.go           chooses a moment of the backups, and restores it into a scratch directory
//
// Nothing here may be called concurrently for one command.
package connect
