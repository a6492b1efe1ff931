// Package server runs a Pebbledash or etcd member as a child process. Tests use it to compare the two
// programs, to kill a member, or to measure one.
//
//	bin, err := server.Resolve(ctx)          // which program
//	srv, err := server.Start(ctx, server.Config{Binary: bin.Path, DataDir: dir})
//	... srv.Endpoint() ...
//	srv.Kill()                               // SIGKILL
//	srv.Restart(ctx)                         // same data, same ports
//	state, err := srv.Stop()                 // SIGTERM
//
// Both programs take etcd's flags and log "ready to serve client requests". Start waits for that line, so
// it neither polls nor sleeps. The log goes to a file.
//
// # Files
//
//	binary.go     selection and build of the program under test
//	server.go     one member: configuration, start, restart and stop
//	cluster.go    the Cluster of all end-to-end tests; pkg/testing/etcdclient changes its membership
//	testing.go    the body of TestMain, programs and members for one test, and etcdctl scripts
//	temporary.go  a temporary member for Example functions
//	logfile.go    the lines of the log, and detection of the ready line
//	logs.go       flags that control how soon raft logs are truncated
//	limit.go      WithMemoryLimit, which runs a program in a control group
//	damage.go     Damage, which flips bits in files
//	http.go       Get and Fetch, which read an HTTP page
//	watchers.go   AwaitWatchers, which waits until a member has n watches
//	subprocess/   the child process, its log file, its signals and its exit
//
// # Invariants
//
//  1. When Kill, Stop or a failed Start has returned, the process is gone: its
//     ports and its data directory are free.
//  2. A process does not outlive the program that started it, even if that
//     program is killed (on Linux).
//
// A Server may be used by several goroutines at once.
package server
