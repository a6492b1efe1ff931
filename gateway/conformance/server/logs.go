package server

// LogArgs returns the flags that set the length of a member's raft logs. Pass short to provoke flushes of the state,
// and snapshots for lagging members. With long logs, these take minutes or hours to occur.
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
