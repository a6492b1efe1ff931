//go:build linux

package process

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strconv"
	"strings"
)

const syscallEvent = "raw_syscalls:sys_enter"

// CountSystemCalls starts to count the system calls of all members. The caller must call stop, which returns the count.
// It needs the program perf, and the right to use tracepoints, which root has.
func (c Cluster) CountSystemCalls(ctx context.Context) (stop func() (int64, error), err error) {
	var pids []string
	for _, s := range c {
		pids = append(pids, strconv.Itoa(s.Pid()))
	}
	// perf counts while cat runs. So cat's echo marks the beginning, and the end of its input ends the count.
	cmd := exec.CommandContext(ctx, "perf", "stat", "--field-separator=,", "--event="+syscallEvent, "--pid="+strings.Join(pids, ","), "--", "cat")
	var report bytes.Buffer
	cmd.Stderr = &report
	input, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	echo, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	stop = func() (int64, error) {
		_ = input.Close() // Wait reports a perf that has failed.
		err := cmd.Wait()
		for line := range strings.Lines(report.String()) {
			if count, _, ok := strings.Cut(line, ",,"+syscallEvent+","); ok && err == nil {
				return strconv.ParseInt(count, 10, 64)
			}
		}
		return 0, errors.Join(fmt.Errorf("perf has not counted: %.200q", report.String()), err)
	}
	if _, err = io.WriteString(input, "\n"); err == nil {
		_, err = io.ReadFull(echo, make([]byte, 1))
	}
	if err != nil {
		_, cause := stop()
		return nil, errors.Join(cause, err)
	}
	return stop, nil
}
