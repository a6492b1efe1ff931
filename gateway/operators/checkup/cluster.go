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

	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/member"
)

const (
	// reportTTL is how long the members' health reports are reused.
	reportTTL = time.Second
	// minPause is the least time between two collections of the reports.
	minPause = 100 * time.Millisecond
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
	// isCorrupt is set during a CORRUPT alarm. No member is ready then.
	isCorrupt bool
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
	info     member.Info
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
		m.refreshLocked(ctx)
	}
	return m.cluster
}

// newerCluster is like Cluster, but returns a collection that has begun after the call. An older one could show a member as
// ready that the caller has just stopped.
func (m *Monitor) newerCluster(ctx context.Context) (*Cluster, error) {
	before := m.numCollections.Load()
	m.collectMu.Lock()
	defer m.collectMu.Unlock()
	if m.numCollections.Load() == before {
		if err := clock.Sleep(ctx, m.cfg.Clock, minPause-min(minPause, m.cfg.Clock.Since(m.collectedAt))); err != nil {
			return nil, err
		}
		m.refreshLocked(ctx)
	}
	return m.cluster, nil
}

func (m *Monitor) refreshLocked(ctx context.Context) {
	m.numCollections.Add(1)
	// Other callers share the result, so this caller's cancellation must not interrupt the collection.
	m.cluster = m.collect(context.WithoutCancel(ctx))
	m.collectedAt = m.cfg.Clock.Now()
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
		mem.info = info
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
	c.Findings = slices.Concat(m.alarmFindings(c), quotaFindings(m.quotas()), c.checkBackups(m.cfg.Clock.Now()))
	for i := range c.Members {
		mem := &c.Members[i]
		if mem.ID == self {
			mem.Behind = max(0, newest-closed)
		}
		mem.addFindings()
		for _, f := range mem.Findings {
			c.Findings = addFinding(c.Findings, f, mem.Name)
		}
	}
	sortFindings(c.Findings)
	return c
}

// fetchReport fetches another member's health report into other.Report. On failure it records the reason, if known.
func (m *Monitor) fetchReport(ctx context.Context, other *Member) {
	if repair := m.cfg.Source.RepairOf(other.ID); repair.Step != member.NoRepair {
		other.markAbsent("being repaired", "The member cannot use its data, and waits for its repair.", "It reports: "+repair.Summary+".")
		return
	}
	if !m.cfg.Source.IsConnected(other.ID) {
		down := downFinding()
		other.markAbsent("not connected", down.Summary, down.Advice)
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

func downFinding() Finding {
	return Finding{
		Level: Warn, Summary: "The member is down, or cannot be reached from this one.",
		Advice: "The cluster works only while a majority of its members is available. Start the member, or check the network. " +
			"If its data is lost, it repairs itself when it starts.",
	}
}

const absenceNoAnswer = "no answer"

func (m *Member) markAbsent(reason, summary, advice string) {
	m.AbsenceReason = reason
	m.Findings = []Finding{{Level: Warn, Summary: summary, Advice: advice}}
}

// addFindings adds the problems that follow from a member's health report, or from the lack of a report.
func (m *Member) addFindings() {
	if m.Report == nil {
		if m.AbsenceReason == "" {
			m.markAbsent(absenceNoAnswer, "The member is running, but has not reported its status.",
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

// quotas returns the quota of the store, and then those of the groups that have one.
func (m *Monitor) quotas() []Quota {
	all := []Quota{{Kind: KindStore, Bytes: m.cfg.Source.Bytes(), QuotaBytes: max(0, m.cfg.QuotaBytes)}}
	for _, g := range m.cfg.Source.Groups() {
		if n := m.cfg.GroupQuotaBytes(g.Name); n > 0 {
			all = append(all, Quota{Kind: KindGroup, Name: g.Name, Bytes: g.Bytes, QuotaBytes: n})
		}
	}
	return all
}

func describeQuota(bytes int64) string {
	if bytes == 0 {
		return "none"
	}
	return bytesize.Binary(bytes)
}

// quotaFindings warns of each quota of the store or of a group that is nearly used up.
func quotaFindings(quotas []Quota) (all []Finding) {
	for _, q := range quotas {
		if q.QuotaBytes == 0 || q.Bytes*100/q.QuotaBytes < fullPercent {
			continue
		}
		name := "the quota"
		advice := "At 100% the store accepts no new data. Check what is using the space, or raise --quota-backend-bytes."
		if q.Kind == KindGroup {
			name = "the quota of group " + q.Name
			advice = "At 100% this group accepts no new data. " + groupQuotaAdvice
		}
		all = append(all, Finding{Level: Warn, Summary: fmt.Sprintf("%d%% of %s is used.", min(100, q.Bytes*100/q.QuotaBytes), name), Advice: advice})
	}
	return all
}

func noSpaceFinding() Finding {
	return Finding{
		Level: Bad, Summary: "The store has reached its quota and accepts no new data.",
		Advice: "Delete keys or raise the quota. Then compact the store, and run \"etcdctl alarm disarm\".",
	}
}

const differAdvice = "Delete nothing, and save a snapshot of each running member. Then see \"Members differ\" in docs/operations/emergency.md."

// alarmFindings returns a finding for each alarm. It also sets c.isCorrupt.
func (m *Monitor) alarmFindings(c *Cluster) (all []Finding) {
	_, rows, err := m.cfg.Source.Records(alarm.Table)
	if err != nil {
		return []Finding{{Level: Bad, BlocksStop: true, Summary: "The alarms cannot be read: " + err.Error() + ".", Advice: "Check this member's log."}}
	}
	for _, row := range slices.Sorted(maps.Keys(rows)) {
		a, ok := alarm.Parse(row)
		if !ok {
			continue
		}
		f := noSpaceFinding()
		switch {
		case a.Kind == alarm.Corrupt && a.Member == 0:
			f.Summary = "The members' data differs, and no majority agrees."
			f.Advice = differAdvice
		case a.Kind == alarm.Corrupt:
			name := member.FormatID(a.Member)
			if i := slices.IndexFunc(c.Members, func(m Member) bool { return m.ID == a.Member }); i >= 0 {
				name = c.Members[i].Name
			}
			f.Summary = "The data of member " + name + " differs from that of the others."
			f.Advice = "Remove every member whose data differs, and run \"etcdctl alarm disarm\". Then add them again as new members."
		}
		c.isCorrupt = c.isCorrupt || a.Kind == alarm.Corrupt
		all = addFinding(all, f)
	}
	return all
}
