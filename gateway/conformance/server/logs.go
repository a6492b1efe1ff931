package server

// LogArgs returns the flags that set the length of a member's raft logs. If short is true, the logs are short enough to
// provoke flushes of the state, and snapshots for lagging members. Otherwise flushes and snapshots take minutes or
// hours to occur.
func LogArgs(target Target, short bool) []string {
	if !short {
		return []string{"--snapshot-count=1000"}
	}
	args := []string{"--snapshot-count=20", "--snapshot-catchup-entries=5"}
	if target == Pebbledash {
		args = append(args, "--memtable-mib=4")
	}
	return args
}
