//go:build linux

package processors

import (
	"errors"
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// RaisePriority lets this process run ahead of the servers and the load. New threads inherit the priority. It needs root.
func RaisePriority() error {
	const niceness = -15
	for range 2 { // The second pass covers threads that started during the first.
		threads, err := os.ReadDir("/proc/self/task")
		if err != nil {
			return err
		}
		for _, thread := range threads {
			id, err := strconv.Atoi(thread.Name())
			if err != nil {
				return err
			}
			if err := unix.Setpriority(unix.PRIO_PROCESS, id, niceness); err != nil && !errors.Is(err, unix.ESRCH) {
				return err
			}
		}
	}
	return nil
}

// Times holds the ticks of all processors since the machine has started.
type Times struct{ idle, total int64 }

// ReadTimes returns the current times.
func ReadTimes() (Times, error) {
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		return Times{}, err
	}
	var user, nice, system, idle, ioWait, irq, softIRQ, stolen int64
	_, err = fmt.Sscanf(string(text), "cpu %d %d %d %d %d %d %d %d", &user, &nice, &system, &idle, &ioWait, &irq, &softIRQ, &stolen)
	if err != nil {
		return Times{}, fmt.Errorf("cannot parse /proc/stat: %w", err)
	}
	return Times{idle: idle + ioWait, total: user + nice + system + idle + ioWait + irq + softIRQ + stolen}, nil
}

// IdleShareSince returns the share of the time, from 0 to 1, in which the processors were idle or waited for a disk.
func (t Times) IdleShareSince(earlier Times) float64 {
	return float64(t.idle-earlier.idle) / float64(max(t.total-earlier.total, 1))
}
