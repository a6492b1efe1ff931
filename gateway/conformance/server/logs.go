package server

// LogArgs returns the flags that set the length of a member's raft logs. With short logs, the member flushes its state
// often, and soon needs a snapshot if it lags. With long logs, a test would wait minutes or hours for either.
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
