package checkup

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/member"
)

const (
	// reportTTL is how long the members' health reports are reused.
	reportTTL = time.Second
	// askTimeout is how long to wait for another member's health report.
	askTimeout = readTimeout + 2*time.Second
	// maxClockOffset is the largest tolerated clock difference, as in etcd.
	maxClockOffset = time.Second
	// maxBehind is the largest tolerated lag of a member, in revisions.
	maxBehind = 1000
	// fullPercent is the threshold for reporting a quota as nearly full.
	fullPercent = 80
)

// Cluster describes the health of all members. Callers must not modify it.
type Cluster struct {
	// Findings is sorted by urgency. A finding that several members share appears once.
	Findings []Finding
	Members  []Member
	// LastBackup is when a member last served a backup or a snapshot, or zero if unknown.
	LastBackup time.Time
	// Followed is set while "backup follow" is copying the cluster's changes.
	Followed bool
	// Rehearsal is the last report of "backup follow" on its trial restores.
	Rehearsal Rehearsal
}

// Member describes the health of one member.
type Member struct {
	ID   uint64
	Name string
	// Report is nil if the member sent no health report. AbsenceReason then holds a brief reason.
	Report        *Report
	AbsenceReason string
	// ClockOffset is how far the member's clock is ahead of the local one. It may understate the difference by one
	// round trip.
	ClockOffset time.Duration
	// Behind is a lower bound on the member's lag, in revisions.
	Behind   int64
	Findings []Finding
}

// Level returns the urgency of the member's worst problem on a topic, such as TopicDisk. An empty topic means all
// topics.
func (m *Member) Level(topic string) Level {
	level := Good
	for _, f := range m.Findings {
		if (topic == "" || f.Topic == topic) && level != Bad {
			level = f.Level
		}
	}
	return level
}

// Cluster returns the health of all members.
func (m *Monitor) Cluster(ctx context.Context) *Cluster {
	m.collectMu.Lock()
	defer m.collectMu.Unlock()
	if m.cluster == nil || m.cfg.Clock.Since(m.collectedAt) >= reportTTL {
		// Other callers share the result, so this caller's cancellation must not interrupt the collection.
		m.cluster = m.collect(context.WithoutCancel(ctx))
		m.collectedAt = m.cfg.Clock.Now()
	}
	return m.cluster
}

func (m *Monitor) collect(ctx context.Context) *Cluster {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	source := m.cfg.Source
	infos := source.Members()
	self := source.Status().MemberID
	infos = slices.SortedStableFunc(slices.Values(infos), func(a, b member.Info) int { return cmp.Compare(a.Name, b.Name) })
	c := &Cluster{Members: make([]Member, len(infos))}
	var wg sync.WaitGroup
	for i, info := range infos {
		mem := &c.Members[i]
		mem.ID = info.ID
		mem.Name = cmp.Or(info.Name, member.FormatID(info.ID))
		if info.ID == self {
			wg.Go(func() { mem.Report = m.report(ctx) })
		} else {
			wg.Go(func() { m.fetchReport(ctx, mem) })
		}
	}
	wg.Wait()
	// Read the local revision only after the reports have arrived. If it were read earlier, this member would seem to
	// lag.
	closed := source.Closed()
	newest := int64(0)
	for _, mem := range c.Members {
		if mem.Report != nil {
			newest = max(newest, mem.Report.Revision)
		}
	}
	c.Findings = slices.Concat(m.alarmFindings(c), m.quotaFindings(), c.checkBackups(m.cfg.Clock.Now()))
	for i := range c.Members {
		mem := &c.Members[i]
		if mem.ID == self {
			mem.Behind = max(0, newest-closed)
		}
		mem.addFindings()
		c.add(mem)
	}
	slices.SortStableFunc(c.Findings, func(a, b Finding) int { return cmp.Compare(a.Level, b.Level) }) // "bad" sorts before "warn"
	return c
}

// fetchReport fetches another member's health report into other.Report. On failure it records the reason, if known.
func (m *Monitor) fetchReport(ctx context.Context, other *Member) {
	if repair := m.cfg.Source.RepairOf(other.ID); repair.Step != member.NoRepair {
		other.markAbsent("being repaired", "The member cannot use its data, and waits for its repair.", "It reports: "+repair.Summary+".")
		return
	}
	if !m.cfg.Source.IsConnected(other.ID) {
		other.markAbsent("not connected", "The member is down, or cannot be reached from this one.",
			"The cluster works only while a majority of its members is available. Start the member, or check the network. "+
				"If its data is lost, it repairs itself when it starts.")
		return
	}
	closed := m.cfg.Source.Closed()
	asked := m.cfg.Clock.Now()
	reply, err := m.cfg.Source.AskReport(ctx, other.ID)
	answered := m.cfg.Clock.Now()
	var r Report
	if err != nil || json.Unmarshal(reply, &r) != nil {
		return // Member.addFindings will note that the health report is missing.
	}
	other.Report = &r
	other.Behind = max(0, closed-r.Revision)
	// If the clocks agree, r.Time lies between the time of the request and the time of the reply. The offset is how
	// far r.Time lies outside this interval.
	other.ClockOffset = max(0, r.Time.Sub(answered)) + min(0, r.Time.Sub(asked))
}

func (m *Member) markAbsent(reason, summary, advice string) {
	m.AbsenceReason = reason
	m.Findings = []Finding{{Level: Warn, Summary: summary, Advice: advice}}
}

// addFindings adds the problems that follow from a member's health report, or from the lack of a report.
func (m *Member) addFindings() {
	if m.Report == nil {
		if m.AbsenceReason == "" {
			m.markAbsent("no answer", "The member is running, but has not reported its status.",
				"It may be starting or overloaded, or its disk may be unresponsive. Check its log and its /readyz endpoint.")
		}
		return
	}
	m.Findings = slices.Clone(m.Report.Findings)
	if m.Behind > maxBehind {
		m.Findings = append(m.Findings, Finding{
			Level: Warn, Topic: TopicLag, Summary: fmt.Sprintf("The member is more than %d revisions behind.", maxBehind),
			Advice: "Reads and watch events from this member are delayed. Unless it has just started, check its disk, CPU and network.",
		})
	}
	if m.ClockOffset.Abs() > maxClockOffset {
		direction := "ahead of"
		if m.ClockOffset < 0 {
			direction = "behind"
		}
		m.Findings = append(m.Findings, Finding{
			Level: Warn, Topic: TopicClock, Summary: fmt.Sprintf("The member's clock is %s %s the clock of the member "+
				"that ran this check.", FormatDuration(m.ClockOffset.Abs().Round(time.Second)), direction),
			Advice: "Times in the history and in the logs will be wrong. Synchronize the clocks of all machines with NTP.",
		})
	}
}

// add merges a member's findings into the cluster's findings.
func (c *Cluster) add(m *Member) {
	for _, f := range m.Findings {
		i := slices.IndexFunc(c.Findings, func(other Finding) bool { return other.Summary == f.Summary })
		if i < 0 {
			i = len(c.Findings)
			f.Members = nil
			c.Findings = append(c.Findings, f)
		}
		c.Findings[i].Members = append(c.Findings[i].Members, m.Name)
	}
}

// quotaFindings warns of each quota that is nearly used up.
func (m *Monitor) quotaFindings() (all []Finding) {
	check := func(used, quota int64, name, advice string) {
		if quota > 0 && used*100/quota >= fullPercent {
			all = append(all, Finding{Level: Warn, Summary: fmt.Sprintf("%d%% of %s is used.", min(100, used*100/quota), name), Advice: advice})
		}
	}
	check(m.cfg.Source.Bytes(), m.cfg.QuotaBytes, "the quota",
		"At 100% the store accepts no new data. Check what is using the space, or raise --quota-backend-bytes.")
	for _, g := range m.cfg.Source.Groups() {
		check(g.Bytes, m.cfg.GroupQuotaBytes(g.Name), "the quota of group "+g.Name, "At 100% this group accepts no new data. "+groupQuotaAdvice)
	}
	return all
}

func (m *Monitor) alarmFindings(c *Cluster) (all []Finding) {
	_, rows, err := m.cfg.Source.Records(alarm.Table)
	if err != nil {
		return []Finding{{Level: Bad, Summary: "The alarms cannot be read: " + err.Error() + ".", Advice: "Check this member's log."}}
	}
	for _, row := range slices.Sorted(maps.Keys(rows)) {
		a, ok := alarm.Parse(row)
		if !ok {
			continue
		}
		f := Finding{
			Level: Bad, Summary: "The store has reached its quota and accepts no new data.",
			Advice: "Delete keys or raise the quota. Then compact the store, and run \"etcdctl alarm disarm\".",
		}
		switch {
		case a.Kind == alarm.Corrupt && a.Member == 0:
			f.Summary = "The members' data differs, and no majority agrees."
			f.Advice = "Delete nothing, and save a snapshot of each running member. Then see \"Members differ\" in docs/operations/emergency.md."
		case a.Kind == alarm.Corrupt:
			name := member.FormatID(a.Member)
			if i := slices.IndexFunc(c.Members, func(m Member) bool { return m.ID == a.Member }); i >= 0 {
				name = c.Members[i].Name
			}
			f.Summary = "The data of member " + name + " differs from that of the others."
			f.Advice = "Remove every member whose data differs, and run \"etcdctl alarm disarm\". Then add them again as new members."
		}
		if !slices.ContainsFunc(all, func(other Finding) bool { return other.Summary == f.Summary }) {
			all = append(all, f)
		}
	}
	return all
}
