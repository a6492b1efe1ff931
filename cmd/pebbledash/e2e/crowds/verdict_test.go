//go:build linux

package crowds

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	// minMegabytesPerSecond is the speed of the disks that a quorum needs to serve the bystander.
	minMegabytesPerSecond = 5
	// quorumGrace is the time that a quorum gets after its disks have returned, for an election and its backlog.
	quorumGrace = 5 * time.Second
)

// excuses reports whether a call may fail, because the disks of a quorum were too slow during it or shortly before.
// The times count from the beginning of the draw.
func (d *draw) excuses(from, to time.Duration) bool {
	// Disks change only at whole seconds.
	for at := (from - quorumGrace).Truncate(time.Second); at <= to; at += time.Second {
		able := 0
		for _, m := range d.members {
			if !slices.ContainsFunc(m.all(), func(p diskPlan) bool { return at <= d.length && p.isTooSlowAt(at) }) {
				able++
			}
		}
		if 2*able <= len(d.members) {
			return true
		}
	}
	return false
}

func (p diskPlan) isTooSlowAt(at time.Duration) bool {
	isHung := p.hangFrom <= at && at < p.hangFrom+p.hangDuration
	return isHung || (p.megabytesPerSecond > 0 && p.megabytesPerSecond < minMegabytesPerSecond)
}

func (tr *trial) notef(format string, args ...any) {
	tr.evidence = append(tr.evidence, fmt.Sprintf(format, args...))
}

// judge collects the evidence, and returns the assertions that have failed. runErr is the result of observe.
func (tr *trial) judge(runErr error) (findings []string) {
	tr.notef("the crowds came at %s and used %.1fs of CPU; the processors were %.0f%% idle; %s",
		tr.began.UTC().Format("15:04:05.000 MST"), tr.crowdsCPU.Seconds(), 100*tr.idleShare,
		either(tr.recovery > 0, fmt.Sprintf("the recovery took %.1fs", tr.recovery.Seconds()), "no recovery"))
	var firstExit time.Time
	for _, m := range tr.members {
		findings = append(findings, tr.judgeMember(m)...)
		if firstExit.IsZero() || (!m.exitedAt.IsZero() && m.exitedAt.Before(firstExit)) {
			firstExit = m.exitedAt
		}
	}
	findings = append(findings, tr.judgeBystander(firstExit)...)
	// A draw that has ended early does not show that all crowds came.
	if unreached := tr.judgeCrowds(); firstExit.IsZero() {
		findings = append(findings, unreached...)
	}
	if runErr != nil {
		findings = append(findings, runErr.Error())
	}
	return findings
}

func (tr *trial) judgeMember(m *member) (findings []string) {
	var written []string
	for _, d := range m.disks {
		written = append(written, fmt.Sprint(d.writtenBytes/1e6))
	}
	// A data disk of its own can be idle, but the last disk has the log.
	if m.disks[len(m.disks)-1].writtenBytes == 0 {
		findings = append(findings, fmt.Sprintf("no write of %s has passed the limit of its disk", m.Name()))
	}
	tr.notef("%s: peak %d of %d MiB, Pebble stalled for %.1fs, highest budget %.0f KB, %.0f leaders seen, %s MB written",
		m.Name(), m.peakBytes>>20, tr.draw.memoryMiB, m.metrics.highest("pebbledash_engine_write_stall_seconds_total"),
		m.peakBudgetBytes/1000, m.metrics.highest("etcd_server_leader_changes_seen_total"), strings.Join(written, "+"))
	if err := os.WriteFile(filepath.Join(tr.logs, m.Name()+".metrics"), []byte(m.metrics), 0o600); err != nil {
		findings = append(findings, err.Error())
	}
	if m.exitedAt.IsZero() {
		return findings
	}
	at := m.exitedAt.Sub(tr.began).Seconds()
	if m.wasKilledForMemory() {
		return append(findings, fmt.Sprintf("the kernel has killed %s for its memory at %.1fs", m.Name(), at))
	}
	return append(findings, fmt.Sprintf("%s has exited at %.1fs; the end of its log:\n%s", m.Name(), at, m.LogTail()))
}

// judgeBystander ignores the calls that have ended after the exit of a member. firstExit is zero if there was none.
func (tr *trial) judgeBystander(firstExit time.Time) (findings []string) {
	// A member that is killed closes its connections a little before its exit is seen.
	const exitDelay = time.Second
	durations := map[string][]time.Duration{}
	excused := map[string]int{}
	failures := map[string][]call{}
	slices.SortFunc(tr.calls, func(a, b call) int { return a.Began.Compare(b.Began) })
	for _, c := range tr.calls {
		if !firstExit.IsZero() && c.Began.Add(c.Duration+exitDelay).After(firstExit) {
			continue
		}
		durations[c.Name] = append(durations[c.Name], c.Duration)
		switch from := c.Began.Sub(tr.began); {
		case c.Error == "":
		case tr.draw.excuses(from, from+c.Duration), tr.draw.mayReplaceLeader(c.Error):
			excused[c.Name]++
		default:
			kind := fmt.Sprintf("%s%s: %s", c.Name, either(c.Member == "", "", " at "+c.Member), c.Error)
			failures[kind] = append(failures[kind], c)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(durations)) {
		all := slices.Sorted(slices.Values(durations[name]))
		tr.notef("bystander, %s: %d calls, median %.3fs, slowest %.3fs, %d failures excused",
			name, len(all), all[len(all)/2].Seconds(), all[len(all)-1].Seconds(), excused[name])
	}
	for _, kind := range slices.Sorted(maps.Keys(failures)) {
		all := failures[kind]
		findings = append(findings, fmt.Sprintf("bystander, %d x %s (the first began at %.1fs and took %.1fs, the last began at %.1fs)",
			len(all), kind, all[0].Began.Sub(tr.began).Seconds(), all[0].Duration.Seconds(), all[len(all)-1].Began.Sub(tr.began).Seconds()))
	}
	if firstExit.IsZero() && (len(durations["lease write"]) == 0 || len(durations["Secret write"]) == 0) {
		findings = append(findings, "the bystander has not written")
	}
	return findings
}

var (
	// overloadOutcome matches the outcomes which show that a crowd's call has reached a member, or waited for one.
	overloadOutcome = regexp.MustCompile(`^` + served + `$|^` + held + `$|^` + gaveUp + `$|too many|too large|timed out|DeadlineExceeded|ResourceExhausted|status (429|503)`)
	// mistakenOutcome matches the outcomes which show that the test has not made the calls that it meant to.
	mistakenOutcome = regexp.MustCompile(`space exceeded|InvalidArgument|Unimplemented|unknown (method|service)|status 40[0-5]|certificate|too many open files`)
)

// judgeCrowds returns the crowds that have not loaded the cluster as planned.
func (tr *trial) judgeCrowds() (findings []string) {
	for i, t := range tr.crowds.Crowds {
		tr.notef("%s: %s", crowdName(i), t)
		// Clients that wait can have no outcome yet. Their calls count if nothing else has happened to them.
		hasReached := t.Bytes > 0 || len(t.Outcomes) == 0
		for outcome, n := range t.Outcomes {
			hasReached = hasReached || (n > 0 && overloadOutcome.MatchString(outcome))
			if mistakenOutcome.MatchString(outcome) && !strings.Contains(outcome, "too large") {
				findings = append(findings, fmt.Sprintf("%s has made a wrong call: %s", crowdName(i), outcome))
			}
		}
		if !hasReached || t.Calls < tr.draw.crowds[i].clients {
			findings = append(findings, crowdName(i)+" has not reached the members")
		}
	}
	if tr.draw.compactionInterval > 0 {
		tr.notef("compactions: %s", tr.crowds.Compactor)
		if tr.crowds.Compactor.Calls == 0 && !tr.draw.excuses(0, tr.draw.length) {
			findings = append(findings, "no compaction was tried")
		}
	}
	return findings
}

func (t tally) String() string {
	text := fmt.Sprintf("%d calls", t.Calls)
	if t.Bytes > 0 {
		text += fmt.Sprintf(", %.1f MB", float64(t.Bytes)/1e6)
	}
	for _, outcome := range slices.Sorted(maps.Keys(t.Outcomes)) {
		text += fmt.Sprintf("; %d x %.140s", t.Outcomes[outcome], outcome)
	}
	return text
}
