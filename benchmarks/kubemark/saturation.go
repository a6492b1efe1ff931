//go:build linux

package main

import (
	"fmt"
	"math"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// minIdleShare is the share of idle processor time below which requests mostly wait for a processor.
const minIdleShare = 0.15

const saturatedAdvice = "saturated: the processors were hardly idle, so the latencies show this machine and not the store"

func isSaturated(idleShare float64) bool { return idleShare < minIdleShare }

// idleMeter starts measuring the processors that this process may use. The returned function reports the share of their
// time that was idle so far, or NaN if that is unknown.
func idleMeter() func() float64 {
	read := func() (idle, total float64) {
		var allowed unix.CPUSet
		stat, err := os.ReadFile("/proc/stat")
		if err != nil || unix.SchedGetaffinity(0, &allowed) != nil {
			return math.NaN(), math.NaN()
		}
		return idleTicks(string(stat), allowed.IsSet)
	}
	idleBefore, totalBefore := read()
	return func() float64 {
		idle, total := read()
		return (idle - idleBefore) / (total - totalBefore)
	}
}

// memoryBytes returns a field of /proc/meminfo, or math.MaxInt64 if it is unknown.
func memoryBytes(field string) int64 {
	info, _ := os.ReadFile("/proc/meminfo")
	for line := range strings.Lines(string(info)) {
		var kib int64
		if _, err := fmt.Sscanf(line, field+": %d kB", &kib); err == nil {
			return kib << 10
		}
	}
	return math.MaxInt64
}

func freeMemoryShare() float64 {
	return float64(memoryBytes("MemAvailable")) / float64(memoryBytes("MemTotal"))
}

// idleTicks sums the times in /proc/stat. A processor that waits for a disk is idle.
func idleTicks(stat string, isAllowed func(cpu int) bool) (idle, total float64) {
	for line := range strings.Lines(stat) {
		var cpu int
		var user, nice, system, free, ioWait, irq, softIRQ, stolen float64
		_, err := fmt.Sscanf(line, "cpu%d %f %f %f %f %f %f %f %f", &cpu, &user, &nice, &system, &free, &ioWait, &irq, &softIRQ, &stolen)
		if err == nil && !strings.HasPrefix(line, "cpu ") && isAllowed(cpu) {
			idle += free + ioWait
			total += user + nice + system + free + ioWait + irq + softIRQ + stolen
		}
	}
	return idle, total
}
