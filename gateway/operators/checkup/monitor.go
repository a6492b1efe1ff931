package checkup

import (
	"context"
	"encoding/json"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/member"
)

const (
	// sampleInterval is how often the metrics are sampled.
	sampleInterval = time.Minute
	// readTimeout is the timeout of the linearizable read in a member's health check.
	readTimeout = time.Second
	// maxBackups is how many backups a member remembers.
	maxBackups = 4
	// minFetches is how many change sets "backup follow" must fetch in five minutes to count as running. Less frequent
	// fetches count as incremental backups.
	minFetches = 5
)

// Source is the part of *member.Member that a Monitor uses.
type Source interface {
	Status() member.Status
	Members() []member.Info
	IsConnected(id uint64) bool
	RepairOf(id uint64) member.RepairStatus
	Closed() int64
	Bytes() int64
	Groups() []member.GroupStatus
	Records(table string) (version int64, rows map[string][]byte, err error)
	Alive(key []byte) error
	ReadIndex(ctx context.Context) (int64, error)
	Checks() []member.Check
	AskReport(ctx context.Context, id uint64) ([]byte, error)
}

// Config configures a Monitor. QuotaBytes, MoreFindings, IsServing, PlaneQuotas and Mirror are optional.
type Config struct {
	Source Source
	// Space returns the free and the total bytes of the data directory's file system, or zeros if they are
	// unknown.
	Space func() (left, total uint64, err error)
	// QuotaBytes is the storage quota of the whole store. Zero or less means no quota.
	QuotaBytes int64
	// GroupQuotaBytes returns the quota of a raft group, or 0 if it has none.
	GroupQuotaBytes func(group string) int64
	// MoreFindings returns further problems of this member.
	MoreFindings func() []Finding
	// IsServing reports whether the member accepts clients.
	IsServing func() bool
	// PlaneQuotas returns the control planes that have a quota.
	PlaneQuotas func() []Quota
	// Mirror returns nil unless the member is a mirror that has not been promoted.
	Mirror   func() *Mirror
	Version  string
	Gatherer prometheus.Gatherer
	Logger   *slog.Logger
	Clock    clock.Clock
}

// Monitor tracks the health of one member.
type Monitor struct {
	cfg     Config
	started time.Time
	// reportSem is a semaphore that is held while this member's health report is built.
	reportSem chan struct{}

	mu sync.Mutex // guards the fields below, and is held while the metrics are gathered
	// samples covers the last 15 minutes, oldest first. It starts with an all-zero sample, because counters start at 0.
	samples []*sample
	// latest is the newest sample. It may be missing from Monitor.samples, which keeps at most one sample per
	// sampleInterval.
	latest *sample
	// backups holds the times of the latest backups and snapshots that this member has served.
	backups []time.Time
	// lastFetch is when "backup follow" was last seen fetching changes from this member.
	lastFetch time.Time
	// members lists the cluster's members at the time of the newest sample.
	members []member.Info
	// lastRemoval is the time of the latest sample that found a member removed from the cluster.
	lastRemoval time.Time

	// numCollections counts the collections that have begun. Hold collectMu to change it.
	numCollections atomic.Uint64
	// collectMu guards the fields below, and is held while the members' health reports are collected. It is taken
	// before mu.
	collectMu   sync.Mutex
	cluster     *Cluster
	collectedAt time.Time
}

// New returns a Monitor.
func New(cfg Config) *Monitor {
	now := cfg.Clock.Now()
	return &Monitor{cfg: cfg, started: now, reportSem: make(chan struct{}, 1), samples: []*sample{{at: now}}, latest: &sample{}}
}

// Run takes samples of the metrics and checks the free space, until ctx is done.
func (m *Monitor) Run(ctx context.Context) {
	ticker := m.cfg.Clock.NewTicker(diskInterval)
	defer ticker.Stop()
	disk := diskLog{logger: m.cfg.Logger}
	for sampled := m.started; ; {
		now := m.cfg.Clock.Now()
		// Ignore an error here, because the "disk" health check reports it.
		if left, total, err := m.cfg.Space(); err == nil {
			disk.maybeWarn(ctx, now, left, total)
		}
		if now.Sub(sampled) >= sampleInterval {
			sampled = now
			m.measure(&Report{})
		}
		select {
		case <-ticker.C():
		case <-ctx.Done():
			return
		}
	}
}

// measure takes a sample of the metrics. It adds a finding to r for each problem that the metrics show.
func (m *Monitor) measure(r *Report) {
	m.mu.Lock()
	defer m.mu.Unlock()
	families, _ := m.cfg.Gatherer.Gather() // Use the partial result if there is an error.
	s := newSample(m.cfg.Clock.Now(), families)
	// ago returns the newest sample that is at least d old, or the oldest sample if none is that old.
	ago := func(d time.Duration) *sample {
		for _, old := range slices.Backward(m.samples) {
			if s.at.Sub(old.at) >= d {
				return old
			}
		}
		return m.samples[0]
	}
	s.addFindings(r, ago)
	hasFetched := s.fetches > m.latest.fetches
	isFollowed := hasFetched && s.fetches-ago(shortWindow).fetches >= minFetches
	if s.backups > m.latest.backups || (hasFetched && !isFollowed) {
		m.backups = append(m.backups[max(0, len(m.backups)+1-maxBackups):], s.at)
	}
	if isFollowed {
		m.lastFetch = s.at
	}
	members := m.cfg.Source.Members()
	for _, old := range m.members {
		if !slices.ContainsFunc(members, func(info member.Info) bool { return info.ID == old.ID }) {
			m.lastRemoval = s.at
		}
	}
	m.latest = s
	m.members = members
	r.LastFetch = m.adjustForClockStep(m.lastFetch)
	r.LastRemoval = m.adjustForClockStep(m.lastRemoval)
	r.Rehearsal = s.rehearsal
	for _, t := range m.backups {
		r.Backups = append(r.Backups, m.adjustForClockStep(t))
	}
	if s.at.Sub(m.samples[len(m.samples)-1].at) >= sampleInterval {
		m.samples = append(slices.Clone(m.samples[slices.Index(m.samples, ago(longWindow)):]), s)
	}
}

// adjustForClockStep corrects t if the system time was set back after t was recorded. The times in a Report need this
// adjustment, because JSON drops the monotonic clock reading.
func (m *Monitor) adjustForClockStep(t time.Time) time.Time {
	if t.IsZero() {
		return t
	}
	step := m.cfg.Clock.Now().Round(0).Sub(t) - m.cfg.Clock.Since(t)
	// step is how far the system time has jumped. Ignore a forward jump, because the host may just have been suspended.
	// Round the jump to remove measurement noise.
	return t.Round(0).Add(min(step, 0).Round(time.Second))
}

// ReportJSON returns this member's Report as JSON, for use as member.Config.Report.
func (m *Monitor) ReportJSON(ctx context.Context) []byte {
	r := m.report(ctx)
	if r == nil {
		return nil
	}
	text, _ := json.Marshal(r) // If Marshal fails, text is nil. The requester treats nil as "no report".
	return text
}

// report builds this member's health report, or returns nil if ctx is done first. Only one report is built at a time,
// so that goroutines do not pile up if the disk hangs.
func (m *Monitor) report(ctx context.Context) *Report {
	select {
	case m.reportSem <- struct{}{}:
	case <-ctx.Done():
		return nil
	}
	done := make(chan *Report, 1)
	go func() {
		defer func() { <-m.reportSem }()
		done <- m.buildReport(ctx)
	}()
	select {
	case r := <-done:
		return r
	case <-ctx.Done():
		return nil
	}
}

func (m *Monitor) buildReport(ctx context.Context) *Report {
	r := &Report{Version: m.cfg.Version, Started: m.adjustForClockStep(m.started)}
	// Ignore an error here, because the "disk" health check reports it.
	r.DiskLeft, r.DiskTotal, _ = m.cfg.Space()
	r.Findings = diskFindings(r.DiskLeft, r.DiskTotal)
	r.IsReady = new(m.check(ctx, r))
	m.checkGroups(r)
	if m.cfg.MoreFindings != nil {
		r.Findings = append(r.Findings, m.cfg.MoreFindings()...)
	}
	m.measure(r)
	status := m.cfg.Source.Status()
	r.Leader = status.Leader
	r.Term = status.Term
	for _, info := range m.cfg.Source.Members() {
		if info.ID != status.MemberID && m.cfg.Source.IsConnected(info.ID) {
			r.Reaches = append(r.Reaches, info.ID)
		}
	}
	r.QuotaBytes = m.quotas()[0].QuotaBytes
	r.Revision = m.cfg.Source.Closed()
	r.Time = m.cfg.Clock.Now()
	return r
}

// check adds a [Finding] for each failing check of /livez and /readyz. It reports whether all have passed.
func (m *Monitor) check(ctx context.Context, r *Report) (isReady bool) {
	source := m.cfg.Source
	isReady = true
	fail := func(f Finding) {
		isReady = false
		r.Findings = append(r.Findings, f)
	}
	if err := source.Alive([]byte("health")); err != nil {
		fail(Finding{Level: Bad, Summary: "The member cannot read its data: " + err.Error() + ".", Advice: "Restart it. If that does not help, replace it."})
	}
	status := source.Status()
	if status.IsLearner {
		fail(learnerFinding())
	}
	// If there is no leader, every group fails its check. Report that as one problem, instead of one per group.
	hasLeader := status.Leader != 0
	if !hasLeader {
		fail(noLeaderFinding())
	}
	for _, c := range source.Checks() {
		switch err := c.Run(ctx); {
		case err == nil:
		case c.Name == "disk" && diskLevel(r.DiskLeft, r.DiskTotal) == Bad:
			isReady = false // diskFindings has already reported the nearly full disk.
		case c.Name == "disk":
			fail(Finding{
				Level: Bad, Summary: "The disk does not work: " + err.Error() + ".",
				Advice: "Check the disk and the kernel's log. If the disk is broken, replace the member.",
			})
		case c.Name == "repair":
			fail(Finding{Level: Warn, Summary: "The member is being repaired.", Advice: "It reports: " + err.Error() + "."})
		case status.Leader != 0:
			hasLeader = false
			summary := "Watches and reads are blocked"
			if group, ok := strings.CutPrefix(c.Name, "group_"); ok {
				summary = "Raft group " + group + " is not ready"
			}
			fail(Finding{Level: Bad, Summary: summary + ": " + err.Error() + ".", Advice: connectionsAdvice + " Then look for a slow disk."})
		}
	}
	if m.cfg.IsServing != nil && !m.cfg.IsServing() {
		fail(Finding{Level: Warn, Summary: "The member serves no clients: it is starting or stopping.", Advice: "If this lasts, its log says what it waits for."})
	}
	if !hasLeader {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	if _, err := source.ReadIndex(ctx); err != nil {
		fail(slowReadFinding())
	}
	return isReady
}

// checkGroups adds a [Finding] while the groups have different members. A group may then lack a voter to spare.
func (m *Monitor) checkGroups(r *Report) {
	groups := m.cfg.Source.Groups()
	if slices.ContainsFunc(groups, func(g member.GroupStatus) bool { return !g.Equal(groups[0].Replicas) }) {
		r.Findings = append(r.Findings, Finding{
			Level: Warn, BlocksStop: true, Summary: "A change of the members has not reached all raft groups yet.",
			Advice: "The leader completes it by itself. If this lasts, check that all members run, and read the leader's log.",
		})
	}
}

const connectionsAdvice = "Check that more than half of the members are running and can reach each other."

func learnerFinding() Finding {
	return Finding{
		Level: Warn, Summary: "The member is a learner: it does not vote, and kube-apiserver cannot use it.",
		Advice: "A member that has joined or is repaired by itself votes once it has caught up. For any other, run etcdctl member promote.",
	}
}

func noLeaderFinding() Finding {
	return Finding{
		Level: Bad, Summary: "No leader is known, so nothing can be written.",
		Advice: connectionsAdvice + " If too many are lost for good, see docs/operations/lost-quorum.md.",
	}
}

func slowReadFinding() Finding {
	return Finding{
		Level: Bad, Summary: "A linearizable read was not answered within a second.",
		Advice: connectionsAdvice + " Then look for a slow disk or a lack of CPU.",
	}
}
