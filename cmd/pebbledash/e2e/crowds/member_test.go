//go:build linux

package crowds

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/pkg/testing/cgroup"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	memoryGroups = "/sys/fs/cgroup/memory"

	memorySampleInterval  = 200 * time.Millisecond
	metricsSampleInterval = 2 * time.Second
	metricsTimeout        = 5 * time.Second
)

// A member is a server in a control group of its own.
type member struct {
	*server.Server
	limit *cgroup.MemoryLimit
	// pagesURL serves metrics and probes, so that they need no connection that the crowds compete for.
	pagesURL string
	// disks holds the data disk, and then the log disk if there is one.
	disks []*disk

	// The fields below are written by sampleMemory and sampleMetrics, and may be read when those have returned.

	// peakBytes is the most anonymous memory of any sample.
	peakBytes int64
	// exitedAt is zero unless the process has exited by itself.
	exitedAt time.Time
	// peakBudgetBytes is the highest budget of a group's pacer in any sample.
	peakBudgetBytes float64
	// metrics is the last sample.
	metrics metrics
}

// group returns the directory of the control group that limits the memory.
func (m *member) group() string { return m.limit.DirOf(m.Pid()) }

// readNumber returns the number that follows a label at the beginning of a file's line. The label may be empty.
func readNumber(path, label string) (int64, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(line, label); ok {
			return strconv.ParseInt(strings.TrimSuffix(strings.TrimSpace(rest), " kB"), 10, 64)
		}
	}
	return 0, fmt.Errorf("%s has no line %q", path, label)
}

// checkConfined returns an error unless the process is in its control group, and that has the given limit.
func (m *member) checkConfined(mib int) error {
	pid, pidErr := readNumber(filepath.Join(m.group(), "cgroup.procs"), "")
	limit, limitErr := readNumber(filepath.Join(m.group(), "memory.limit_in_bytes"), "")
	if err := errors.Join(pidErr, limitErr); err != nil {
		return err
	}
	if pid != int64(m.Pid()) || limit != int64(mib)<<20 {
		return fmt.Errorf("%s holds process %d with %d bytes, and not process %d with %d MiB", m.group(), pid, limit, m.Pid(), mib)
	}
	return nil
}

// wasKilledForMemory reports whether the kernel has killed the member at its limit.
func (m *member) wasKilledForMemory() bool {
	kills, err := readNumber(filepath.Join(m.group(), "memory.oom_control"), "oom_kill ")
	return err == nil && kills > 0
}

// sampleMemory follows the memory until ctx ends. It returns an error if the member exits before.
func (m *member) sampleMemory(ctx context.Context) error {
	for {
		if kib, err := readNumber(fmt.Sprintf("/proc/%d/status", m.Pid()), "RssAnon:"); err == nil {
			m.peakBytes = max(m.peakBytes, kib<<10)
		}
		select {
		case <-m.Exited():
			m.exitedAt = wall.Now()
			return errMemberExited
		case <-ctx.Done():
			return nil
		case <-wall.After(memorySampleInterval):
		}
	}
}

// sampleMetrics follows the metrics until ctx ends.
func (m *member) sampleMetrics(ctx context.Context) {
	for ok := true; ok; ok = sleep(ctx, metricsSampleInterval) {
		if sample, err := m.fetchMetrics(ctx); err == nil {
			m.metrics = sample
			m.peakBudgetBytes = max(m.peakBudgetBytes, sample.highest("pebbledash_group_inflight_budget_bytes"))
		}
	}
}

func (m *member) fetchMetrics(ctx context.Context) (metrics, error) {
	ctx, cancel := context.WithTimeout(ctx, metricsTimeout)
	defer cancel()
	text, err := server.Fetch(ctx, nil, m.pagesURL+"/metrics")
	return metrics(text), err
}

// metrics is the text of a member's metrics.
type metrics string

// highest returns the highest value of a metric's series, or 0 if it has none.
func (text metrics) highest(name string) (highest float64) {
	for line := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(line, name); ok && strings.IndexAny(rest, " {") == 0 {
			words := strings.Fields(rest)
			if value, err := strconv.ParseFloat(words[len(words)-1], 64); err == nil {
				highest = max(highest, value)
			}
		}
	}
	return highest
}
