// Package backupcmd has the "backup" and "snapshot" commands. Package cli adds them to the root command.
//
// # Files
//
//	snapshot.go       "snapshot status" and "snapshot restore"
//	backup.go         "backup" and "backup keygen"
//	create.go         "backup create"
//	follow.go         "backup follow", and its HTTP server
//	list.go           "backup list", and the reports of backups
//	prune.go          "backup prune", and the --keep flags
//	rehearse.go       "backup rehearse"
//	restore.go        "backup restore"
//	source.go         the snapshot or the moment of "pebbledash restore"
//	verify.go         "backup verify"
//	newfile.go        writes a file that appears only when it is complete
//	restore_flags.go  the flags of both restore commands that describe the new member
//	skipexisting.go   --skip-existing of both restore commands, and its staging directory
package backupcmd
