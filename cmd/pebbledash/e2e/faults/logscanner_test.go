//go:build linux

package faults

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// These are the log messages that a logScanner looks for. They cover both Pebbledash and etcd.
var (
	// restoreStartLines and restoreEndLines mark the start and the end of a restore from another member's snapshot.
	restoreStartLines = [][]byte{[]byte(`"receiving a snapshot"`), []byte(`"taking a snapshot"`), []byte(`"receiving database snapshot"`)}
	restoreEndLines   = [][]byte{[]byte(`"applied a snapshot"`), []byte(`"took a snapshot"`), []byte(`"applied snapshot"`)}
	// truncatedLines holds the message that etcd logs when it has saved a snapshot. etcd then truncates its raft
	// log, unless it logs one of notTruncatedLines. For Pebbledash, the test reads the truncations from a metric.
	truncatedLines    = [][]byte{[]byte(`"saved snapshot to disk"`)}
	notTruncatedLines = [][]byte{[]byte(`"skip compaction since there is an inflight snapshot"`)}
	panicLines        = [][]byte{[]byte("panic: "), []byte("fatal error: "), []byte("WARNING: DATA RACE")}
)

// logScanner scans a member's output for messages about snapshot restores, log truncations and panics.
type logScanner struct {
	mu              sync.Mutex
	pendingRestores map[string]uint64 // the snapshot index of each group that is being restored; guarded by mu
	restoresBegun   int               // number of restores begun; guarded by mu
	restored        int               // guarded by mu
	truncated       int               // number of truncations of etcd's log; guarded by mu
	panicLine       string            // the first line of a panic; guarded by mu
	changed         chan struct{}     // closed when any of the fields above changes; guarded by mu
}

func newLogScanner() *logScanner {
	return &logScanner{pendingRestores: map[string]uint64{}, changed: make(chan struct{})}
}

func containsAny(line []byte, texts [][]byte) bool {
	for _, text := range texts {
		if bytes.Contains(line, text) {
			return true
		}
	}
	return false
}

// groupIn returns the group in a log line, or "".
func groupIn(line []byte) string {
	_, rest, _ := bytes.Cut(line, []byte(`"group":"`))
	name, _, _ := bytes.Cut(rest, []byte(`"`))
	return string(name)
}

// indexIn returns the index in a log line, or 0.
func indexIn(line []byte) uint64 {
	_, rest, _ := bytes.Cut(line, []byte(`"index":`))
	var index uint64
	_, _ = fmt.Sscanf(string(rest), "%d", &index) // On an error, index stays 0.
	return index
}

// onLogLine is called for each line of the member's log.
func (s *logScanner) onLogLine(line []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case containsAny(line, restoreStartLines):
		s.pendingRestores[groupIn(line)] = indexIn(line)
		s.restoresBegun++
	case containsAny(line, restoreEndLines):
		delete(s.pendingRestores, groupIn(line))
		s.restored++
	case containsAny(line, truncatedLines):
		s.truncated++
	case containsAny(line, notTruncatedLines):
		s.truncated--
	case s.panicLine == "" && containsAny(line, panicLines):
		s.panicLine = string(line)
	default:
		return
	}
	close(s.changed)
	s.changed = make(chan struct{})
}

// recordStart records that the member has a new process.
func (s *logScanner) recordStart() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.pendingRestores)
}

// await waits until the given condition returns true. It calls the condition with mu held.
func (s *logScanner) await(ctx context.Context, is func() bool) error {
	for {
		s.mu.Lock()
		ok := is()
		changed := s.changed
		s.mu.Unlock()
		if ok {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// panicked returns the first line of the member's panic, or "" if the member has not panicked.
func (s *logScanner) panicked() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.panicLine
}

// pending returns the raft index of each snapshot that the member is restoring, by group. It relies on the member's log
// messages. The result may include a snapshot that the member turned out not to need, because no completion is logged
// in that case.
func (s *logScanner) pending() map[string]uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.pendingRestores)
}

func (s *logScanner) count(what func() int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return what()
}

// The metrics of Pebbledash's groups that the tests read.
const (
	core = "core" // the name of a group, not of a metric

	metricApplied     = "pebbledash_group_applied_index"
	metricFirst       = "pebbledash_group_log_first_index"
	metricEntries     = "pebbledash_group_log_entries"
	metricTruncations = "pebbledash_group_log_truncations_total"
)

// groupMetrics returns a member's per-group metrics, indexed by metric and then by group.
func (c *cluster) groupMetrics(ctx context.Context, m *member) (map[string]map[string]float64, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	page, err := server.Fetch(ctx, nil, c.clientURL(m)+"/metrics")
	if err != nil {
		return nil, err
	}
	all := map[string]map[string]float64{}
	for line := range strings.SplitSeq(page, "\n") {
		name, rest, _ := strings.Cut(line, `{group="`)
		group, value, ok := strings.Cut(rest, `"} `)
		if !ok {
			continue
		}
		v, err := strconv.ParseFloat(value, 64)
		if err != nil {
			return nil, err
		}
		if all[name] == nil {
			all[name] = map[string]float64{}
		}
		all[name][group] = v
	}
	return all, nil
}

// describeGroups describes the state of each member's groups, to help explain a failure.
func (c *cluster) describeGroups(ctx context.Context) string {
	var b strings.Builder
	for _, m := range c.members {
		metrics, err := c.groupMetrics(ctx, m)
		if err != nil {
			fmt.Fprintf(&b, "%s: %v\n", m.name, err)
			continue
		}
		for _, metric := range slices.Sorted(maps.Keys(metrics)) {
			if strings.HasPrefix(metric, "pebbledash_group_") {
				fmt.Fprintf(&b, "%s: %s: %v\n", m.name, metric, metrics[metric])
			}
		}
	}
	return b.String()
}

// keepLogs copies the members' whole logs to the test's artifact directory; see go test -artifacts.
func (c *cluster) keepLogs(t *testing.T) {
	t.Helper()
	for _, m := range c.members {
		if m.srv == nil {
			continue
		}
		data, err := os.ReadFile(m.srv.LogPath())
		if err == nil {
			err = os.WriteFile(filepath.Join(t.ArtifactDir(), m.name+".log"), data, 0o600)
		}
		if err != nil {
			t.Log(err)
		}
	}
}

// truncationCounter counts how often the members truncate their raft logs. The count comes from periodic samples of
// their metrics. So if a member is killed, its truncations since the last sample are missed.
type truncationCounter struct {
	last  map[string]float64 // the last sampled value of each counter, by member and group
	count int
}

// sampleInterval is how often the truncation counters are read.
const sampleInterval = 500 * time.Millisecond

// countTruncations samples the members' metrics of log truncations until ctx ends.
func (s *session) countTruncations(ctx context.Context) {
	s.truncationCounter.last = map[string]float64{}
	for ctx.Err() == nil {
		for _, m := range s.members {
			metrics, err := s.groupMetrics(ctx, m)
			if err != nil {
				continue // The member is down or cut off.
			}
			for group, n := range metrics[metricTruncations] {
				key := m.name + group
				if n >= s.truncationCounter.last[key] {
					s.truncationCounter.count += int(n - s.truncationCounter.last[key])
				} else { // The counter was reset by a restart.
					s.truncationCounter.count += int(n)
				}
				s.truncationCounter.last[key] = n
			}
		}
		select {
		case <-s.clk.After(sampleInterval):
		case <-ctx.Done():
		}
	}
}

// truncations returns the number of log truncations of all members.
func (s *session) truncations() int {
	n := s.truncationCounter.count
	for _, m := range s.members {
		n += m.logScanner.count(func() int { return m.logScanner.truncated })
	}
	return n
}

// restores returns the number of completed restores.
func (s *session) restores() (n int) {
	for _, m := range s.members {
		n += m.logScanner.count(func() int { return m.logScanner.restored })
	}
	return n
}
