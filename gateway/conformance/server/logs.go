package server

// LogArgs returns the flags that set the length of a member's raft logs. Short logs make snapshots and state flushes
// frequent. With long logs, a test would wait minutes or hours for a snapshot or a flush.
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
