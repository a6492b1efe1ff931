#!/usr/bin/env bash
#
# costs.sh PROFILE MICROSECONDS: splits the CPU time of a put by stage. It takes a CPU
# profile of pebbledash (-profiles) and the microseconds that a put cost in that run.
# Samples that match no stage are left out.

set -euo pipefail

profile=${1:?usage: costs.sh PROFILE MICROSECONDS}
total=${2:?usage: costs.sh PROFILE MICROSECONDS}

# share WHAT FOCUS [IGNORE] prints the microseconds in stacks with FOCUS, and none of IGNORE.
share() {
	go tool pprof -top -focus="$2" ${3:+-ignore="$3"} "$profile" 2>/dev/null |
		awk -v what="$1" -v total="$total" '
			/^Showing nodes accounting for/ {
				gsub(/[,%]/, "")
				printf "%-46s %5.1f us\n", what, $6 * total / 100
			}'
}

calls='kvsvc\.\(\*Server\)\.ServeBatch|startAdmitted|\(\*writer\)\.Finished'
share 'gRPC: frames and headers of requests' '\(\*conn\).read' "$calls|\(\*conn\).write"
share 'gRPC: answers written' '\(\*conn\).write'
share 'calls: decoded, checked, begun, answered' "$calls" '\(\*conn\).write'
share 'evaluation, and the way into the log' '\(\*Group\).evaluate' "$calls|LogWriter\).write|applier\)"
share 'raft and the loop of a group' '\(\*Group\).run' "\(\*Group\).evaluate|$calls"
share 'log: encoding, writing' 'LogWriter\).write' 'Fdatasync'
share 'log: fdatasync' 'Fdatasync'
share 'applying: batches, memtable' 'applier\)' "LogWriter\).run|revline|watchcache|$calls"
share 'publishing: revision line, watch cache' 'revline|watchcache'
share 'flushes and compactions' 'runCompaction|DB\).flush|DB\).compact|drainWriteQueue'
share 'garbage collector' 'gcBgMarkWorker|bgsweep|bgscavenge'
share 'scheduler' 'runtime.mcall|runtime.findRunnable|runtime.schedule'
