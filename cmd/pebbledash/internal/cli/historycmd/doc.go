// Package historycmd has the "history" and "find" commands. Package cli adds them to the root command.
//
// # Files
//
//	history.go         "history" itself, which prints a key's versions from a data directory
//	find.go            "find", at a member or through kube-apiserver
//	versions.go        "history versions"
//	changes.go         "history changes", and the table rows that "history versions" also prints
//	diff_manifests.go  "history diff" and "history manifests"
//	prefix.go          asks the store for the prefix of the control plane
//	decrypt.go         --encryption-provider-config
//	actions.go         deletions of namespaces and definitions, in "history changes" and "history apply"
//	purge.go           "history purge"
//	purge_matches.go   finds and counts the versions that a purge selects
//	apply.go           "history apply": its flags, and the order of its steps
//	undorun.go         shows the plan of an undo, asks for confirmation, and carries it out
//	plan.go            the plan of "history apply", made from the changes in the history
//	flags.go           historyFlags: turns flags and arguments into targets, a selector and a reader
//	conflicts.go       errors for flags that contradict the arguments or the kind of connection
//	target.go          target: a range of keys to read
//	reader.go          historyReader: reads versions, and looks up custom resources
//	longest.go         chooses the endpoint whose history reaches back far enough
//	kube.go            the kubeconfig flags, and history reads through kube-apiserver
//	exists.go          errors for resources, namespaces and objects that are not in the history
//	missing.go         errors for resources that a read of whole namespaces leaves out
//	backups.go         --repository: chooses and restores the moments of a command
//	identity.go        refuses backups that are not the past of the member's cluster
//	backup_source.go   backupSource: a history made of a restored moment and the versions after it
//	restored.go        reads the keys of a restored moment, and prints a namespace for "backup restore"
//	plane.go           finds a control plane in a restored backup
//
// gateway/objects makes the diffs and manifests that the commands print. Package undo plans and carries out the changes
// of "history apply". gateway/historyclient parses moments.
package historycmd
