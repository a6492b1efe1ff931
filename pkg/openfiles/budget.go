package openfiles

import (
	"math"
	"syscall"
)

// MinLimit is the lowest limit whose budget leaves enough for the descriptors that have no share.
const MinLimit = 1024

// A Budget holds the shares of a limit of open files.
//
// A member has two HTTP servers, and usually up to four other databases than its state. About a seventh of the limit
// then remains for listeners, lookups, connections to other members, and files that are being written or copied.
type Budget struct {
	// Clients bounds the connections of clients.
	Clients int
	// HTTP bounds the connections of each other HTTP server: for metrics, and for operators.
	HTTP int
	// Peers bounds the accepted connections of members.
	Peers int
	// Held bounds the state's files that stay open in case somebody deletes them.
	Held int
	// State bounds the files that are open for reads of the state.
	State int
	// Database bounds the files that are open for reads of each other database: the history, the audit log, or a copy of
	// the state.
	Database int
	// Log bounds the files that stay open for reads of the raft log.
	Log int
	// Lookups bounds the DNS lookups that a resolver runs at once. Each may have two sockets.
	Lookups int
}

// Limit returns how many files the process may open.
func Limit() int {
	var files syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files) != nil {
		return math.MaxInt32
	}
	return int(min(files.Cur, math.MaxInt32))
}

// Shares returns the budget of this process.
func Shares() Budget { return divide(Limit()) }

func divide(limit int) Budget {
	share := func(divisor, ceiling int) int { return min(max(limit/divisor, 1), ceiling) }
	return Budget{
		Clients:  share(2, 16384),
		HTTP:     share(32, 1024),
		Peers:    share(16, 256),
		Held:     share(8, 8192),
		State:    share(32, 4096),
		Database: share(64, 1024),
		Log:      share(128, 128),
		Lookups:  share(64, 256),
	}
}
