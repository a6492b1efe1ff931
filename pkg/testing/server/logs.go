package server

// LogArgs returns the flags that set the length of a member's raft logs. With short logs, the state is flushed more
// often, and lagging members need snapshots sooner.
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
