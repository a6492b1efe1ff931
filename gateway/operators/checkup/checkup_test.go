package checkup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/member"
)

// fake is a fake member whose state the test controls.
type fake struct {
	*Monitor
	id      uint64
	all     *cluster
	clock   *clock.Manual
	metrics promauto.Factory

	freeBytes, leader uint64
	closed, bytes     int64
	isDown, isRemoved bool
	askErr, readErr   error
	groupErr, diskErr error
	rows              map[string][]byte
	repair            member.RepairStatus
}

func (f *fake) Groups() []member.GroupStatus {
	return []member.GroupStatus{{Name: "events", Bytes: f.bytes}}
}

type cluster [3]*fake

func (f *fake) Status() member.Status      { return member.Status{MemberID: f.id, Leader: f.leader} }
func (f *fake) IsConnected(id uint64) bool { return !f.all[id-1].isDown }
func (f *fake) Closed() int64              { return f.closed }
func (f *fake) Bytes() int64               { return f.bytes }
func (*fake) Alive([]byte) error           { return nil }

func (f *fake) RepairOf(id uint64) member.RepairStatus { return f.all[id-1].repair }

func (f *fake) ReadIndex(context.Context) (int64, error)         { return 0, f.readErr }
func (f *fake) Records(string) (int64, map[string][]byte, error) { return 1, f.rows, nil }

func (f *fake) Members() (infos []member.Info) {
	for _, m := range f.all {
		if !m.isRemoved {
			infos = append(infos, member.Info{ID: m.id, Name: fmt.Sprint("m", m.id)})
		}
	}
	return infos
}

func (f *fake) Checks() []member.Check {
	return []member.Check{
		{Name: "group_pods", Run: func(context.Context) error { return f.groupErr }},
		{Name: "disk", Run: func(context.Context) error { return f.diskErr }},
	}
}

func (f *fake) AskReport(ctx context.Context, id uint64) ([]byte, error) {
	return f.all[id-1].ReportJSON(ctx), f.all[id-1].askErr
}

func newCluster() *cluster {
	c := &cluster{}
	for i := range c {
		registry := prometheus.NewRegistry()
		f := &fake{id: uint64(i + 1), all: c, clock: clock.NewManual(time.Unix(1e9, 0)), metrics: promauto.With(registry), freeBytes: 50 << 30, leader: 1}
		f.Monitor = New(Config{
			Source: f, Space: func() (uint64, uint64, error) { return f.freeBytes, 100 << 30, nil }, QuotaBytes: 100,
			GroupQuotaBytes: func(string) int64 { return 0 }, Gatherer: registry, Logger: slog.New(slog.DiscardHandler), Clock: f.clock,
		})
		c[i] = f
	}
	return c
}

// advance moves the clocks forward, and samples the metrics like Run, but less often.
func (c *cluster) advance(d time.Duration) {
	for _, f := range c {
		for range 4 {
			f.measure(&Report{})
			f.clock.Advance(d / 4)
		}
	}
}

// findings returns the cluster's findings as the first member reports them.
func (c *cluster) findings(t *testing.T) string {
	t.Helper()
	c.advance(reportTTL)
	var all []string
	for _, f := range c[0].Cluster(t.Context()).Findings {
		require.NotEmpty(t, f.Advice, f.Summary)
		all = append(all, fmt.Sprint(f.Level, " ", f.Members, " ", f.Summary))
	}
	return strings.Join(all, "\n")
}

func (f *fake) setCertExpiry(d time.Duration) {
	f.metrics.NewGauge(prometheus.GaugeOpts{Name: certificateMetric, ConstLabels: prometheus.Labels{"side": "members"}}).Set(float64(f.clock.Now().Add(d).Unix()))
}

func (f *fake) observeSyncs(slow int) {
	h := f.metrics.NewHistogram(prometheus.HistogramOpts{Name: syncMetric, Buckets: prometheus.ExponentialBuckets(0.001, 2, 14)})
	for i := range 100 {
		h.Observe(map[bool]float64{true: 0.7, false: 0.003}[i < slow])
	}
}

func (f *fake) refuseEvent() {
	refused := f.metrics.NewCounterVec(prometheus.CounterOpts{Name: groupRefusedMetric}, []string{"group"})
	refused.WithLabelValues("events").Inc()
	refused.WithLabelValues("pods")
}

func (f *fake) calls(method string) prometheus.Counter {
	return f.metrics.NewCounter(prometheus.CounterOpts{Name: handledMetric, ConstLabels: prometheus.Labels{
		"grpc_service": "pebbledash.backup.v1.Backup", "grpc_method": method, "grpc_code": "OK",
	}})
}

func TestFindings(t *testing.T) {
	const day = 24 * time.Hour
	for _, c := range []struct {
		change func(*cluster)
		want   string
	}{
		{func(*cluster) {}, ""},
		{func(c *cluster) { c[1].freeBytes = 14 << 30 }, "warn [m2] The disk is filling up: 14 GiB of 100 GiB are left."},
		{
			func(c *cluster) {
				c[2].freeBytes = 10 << 20
				c[0].bytes = 80
			},
			"bad [m3] The disk is nearly full: 10 MiB of 100 GiB are left.\nwarn [] 80% of the quota is used.",
		},
		{
			func(c *cluster) {
				c[0].bytes = 8
				c[0].cfg.GroupQuotaBytes = func(group string) int64 { return map[string]int64{"events": 10}[group] }
			},
			"warn [] 80% of the quota of group events is used.",
		},
		{func(c *cluster) { c[1].refuseEvent() }, "warn [m2] The quota of group events has refused writes in the last 5 minutes."},
		{func(c *cluster) { c[1].refuseEvent(); c.advance(2 * shortWindow) }, ""},
		{func(c *cluster) { c[1].diskErr = errors.New("stalled") }, "bad [m2] The disk does not work: stalled."},
		{func(c *cluster) { c[1].observeSyncs(toleratedOutliers) }, ""},
		{func(c *cluster) { c[1].observeSyncs(5) }, "warn [m2] The disk is slow: more than 1% of raft log syncs take longer than half a second."},
		{func(c *cluster) { c[1].observeSyncs(5); c.advance(2 * shortWindow) }, ""},
		{func(c *cluster) { c[0].setCertExpiry(29 * day) }, ""},
		{func(c *cluster) { c[0].setCertExpiry(6 * day); c[2].setCertExpiry(6 * day) }, "warn [m1 m3] The certificate for members expires in 5 days."},
		{func(c *cluster) { c[1].setCertExpiry(-day) }, "bad [m2] The certificate for members has expired."},
		{func(c *cluster) { c[1].clock.Advance(maxClockOffset) }, ""},
		{func(c *cluster) { c[1].clock.Advance(5 * time.Minute) }, "warn [m2] The member's clock is 5 minutes ahead of the clock of the member that ran this check."},
		{func(c *cluster) { c[0].clock.Advance(3 * time.Second) }, "warn [m2 m3] The member's clock is 3 seconds behind the clock of the member that ran this check."},
		{func(c *cluster) {
			c[0].closed = 5000
			c[1].closed = 4500
		}, "warn [m3] The member is more than 1000 revisions behind."},
		{func(c *cluster) {
			c[1].closed = 5000
			c[2].closed = 5000
		}, "warn [m1] The member is more than 1000 revisions behind."},
		{func(c *cluster) { c[2].isDown = true }, "warn [m3] The member is down, or cannot be reached from this one."},
		{func(c *cluster) { c[2].repair.Step = member.RepairWaiting }, "warn [m3] The member cannot use its data, and waits for its repair."},
		{func(c *cluster) { c[2].askErr = context.DeadlineExceeded }, "warn [m3] The member is running, but has not reported its status."},
		{func(c *cluster) { c[1].groupErr = errors.New("no leader is known") }, "bad [m2] Raft group pods is not ready: no leader is known."},
		{func(c *cluster) {
			c[0].leader = 0
			c[0].groupErr = errors.New("none")
		}, "bad [m1] No leader is known, so nothing can be written."},
		{func(c *cluster) { c[1].readErr = errors.New("late") }, "bad [m2] A linearizable read was not answered within a second."},
		{
			func(c *cluster) {
				c[0].rows = map[string][]byte{
					alarm.Alarm{Kind: alarm.NoSpace, Member: 1}.Row(): nil, alarm.Alarm{Kind: alarm.NoSpace, Member: 2}.Row(): nil,
					alarm.Alarm{Kind: alarm.Corrupt, Member: 3}.Row(): nil,
				}
			},
			"bad [] The data of member m3 differs from that of the others.\nbad [] The store has reached its quota and accepts no new data.",
		},
		{
			func(c *cluster) { c[0].rows = map[string][]byte{alarm.Alarm{Kind: alarm.Corrupt}.Row(): nil} },
			"bad [] The members' data differs, and no majority agrees.",
		},
	} {
		all := newCluster()
		c.change(all)
		require.Equal(t, c.want, all.findings(t))
	}
}

// Each rule produces a finding when its metric exceeds the limit. A finding about a counter disappears after the rule's
// time window.
func TestRules(t *testing.T) {
	documented, err := os.ReadFile("../../../manifests/monitoring/rules.yaml")
	require.NoError(t, err)
	page, err := os.ReadFile("../../../docs/metrics.md")
	require.NoError(t, err)
	for _, r := range rules {
		require.True(t, bytes.Contains(append(documented, page...), []byte(r.metric)), "there is no metric %s", r.metric)
		c := newCluster()
		metric := c[1].metrics.NewGauge(prometheus.GaugeOpts{Name: r.metric}) //nolint:promlinter // The name is the rule's.
		metric.Set(r.limit)
		require.Empty(t, c.findings(t))
		metric.Inc()
		require.Equal(t, fmt.Sprint(r.Level, " [m2] ", r.Summary), c.findings(t))
		c.advance(2 * longWindow)
		require.Equal(t, r.window == 0, c.findings(t) != "", r.metric)
		require.LessOrEqual(t, len(c[1].samples), 4)
	}
}

func TestHeldWrites(t *testing.T) {
	c := newCluster()
	held := c[1].metrics.NewCounterVec(prometheus.CounterOpts{Name: heldMetric}, []string{"resource"})
	held.WithLabelValues("pods").Add(1)
	require.Empty(t, c.findings(t))
	held.WithLabelValues("example.com/widgets").Add(30)
	require.Equal(t, `warn [m2] Writes of the resource "widgets.example.com" were held back for 30 seconds in the last 5 minutes.`, c.findings(t))
	limit := c[1].metrics.NewGaugeVec(prometheus.GaugeOpts{Name: diskLimitMetric}, []string{"disk", "source"})
	limit.WithLabelValues("data", "measured").Set(125e6)
	limit.WithLabelValues("wal", "measured").Set(0)
	c.advance(reportTTL)
	require.Regexp(t, `control plane\. The data disk takes 125 MB/s \(measured\)\.$`, c[0].Cluster(t.Context()).Findings[0].Advice)
	c.advance(2 * longWindow)
	require.Empty(t, c.findings(t))
}

func TestLateBackups(t *testing.T) {
	c := newCluster()
	c.advance(24 * time.Hour)
	require.Empty(t, c.findings(t))
	c.advance(2 * time.Hour)
	require.Equal(t, "warn [] No member has served a backup or a snapshot for 26 hours.", c.findings(t))
	c[2].isDown = true
	require.NotContains(t, c.findings(t), "backup", "the absent member may have served one")
	c[2].isDown = false

	served := []prometheus.Counter{c[1].calls("Create"), c[2].calls("Create")}
	for i := range 5 {
		served[i%2].Inc()
		c.advance(time.Hour)
		require.Empty(t, c.findings(t))
	}
	c.advance(2 * time.Hour)
	require.Equal(t, "warn [] No member has served a backup or a snapshot for 3 hours. Before that, there was one every 60 minutes.", c.findings(t))
	c[1].metrics.NewCounter(prometheus.CounterOpts{Name: changeSetsMetric}).Add(minFetches)
	require.Empty(t, c.findings(t))
	require.True(t, c[0].Cluster(t.Context()).Followed)
	c.advance(2 * maxFollowGap)
	require.Equal(t, "warn [] The continuous backup has fetched nothing for 10 minutes.", c.findings(t))
}

// A follower that dies right after its first full backup is late after minutes, and not after a day.
func TestFollowerDiesAfterItsFullBackup(t *testing.T) {
	c := newCluster()
	c[1].calls("Create").Inc()
	c[1].metrics.NewCounter(prometheus.CounterOpts{Name: changeSetsMetric}).Add(minFetches)
	require.Empty(t, c.findings(t))
	require.True(t, c[0].Cluster(t.Context()).Followed)
	c.advance(2 * maxFollowGap)
	require.Equal(t, "warn [] The continuous backup has fetched nothing for 10 minutes.", c.findings(t))
}

func TestRehearsals(t *testing.T) {
	c := newCluster()
	times := c[1].metrics.NewGaugeVec(prometheus.GaugeOpts{Name: rehearsalMetric}, []string{"time"})
	now := c[1].cfg.Clock.Now().Unix()
	times.WithLabelValues("last").Set(float64(now - 3600))
	times.WithLabelValues("deadline").Set(float64(now + 60))
	c[1].metrics.NewCounter(prometheus.CounterOpts{Name: changeSetsMetric}).Add(minFetches)
	require.Empty(t, c.findings(t))
	require.Equal(t, now-3600, c[0].Cluster(t.Context()).Rehearsal.Last.Unix())
	c.advance(2 * time.Minute)
	require.Equal(t, "warn [] The rehearsal of a restore has failed or is overdue.", c.findings(t))
}

// An incremental backup counts when its changes are sent. Calls that only check a mark do not count.
func TestIncrementalBackups(t *testing.T) {
	c := newCluster()
	checks := c[1].calls("Changes")
	fetches := c[1].metrics.NewCounter(prometheus.CounterOpts{Name: changeSetsMetric})
	for range 30 {
		c.advance(time.Hour)
		checks.Inc()
		fetches.Inc()
		require.Empty(t, c.findings(t))
	}
	require.False(t, c[0].Cluster(t.Context()).Followed)
	for range 18 { // The checks succeed, but the transfers fail.
		checks.Inc()
		c.advance(10 * time.Minute)
	}
	require.Equal(t, "warn [] No member has served a backup or a snapshot for 3 hours. Before that, there was one every 60 minutes.", c.findings(t))
}

// A removed member takes the times of its backups with it. The period for a late backup starts again at the removal.
func TestBackupsOfRemovedMember(t *testing.T) {
	for _, lookAtOnce := range []bool{true, false} {
		c := newCluster()
		c.advance(30 * 24 * time.Hour)
		c[2].calls("Create").Inc()
		require.Empty(t, c.findings(t))
		c[2].isRemoved = true
		if lookAtOnce {
			require.Empty(t, c.findings(t))
		}
		c.advance(26 * time.Hour)
		require.Equal(t, "warn [] No member has served a backup or a snapshot for 26 hours.", c.findings(t))
	}
}

// A hung disk blocks only the goroutine that builds a report. Callers return when their context ends.
func TestHangingDisk(t *testing.T) {
	f := newCluster()[0]
	release := make(chan struct{})
	ctx, cancel := context.WithCancel(t.Context())
	f.cfg.Space = func() (uint64, uint64, error) {
		cancel()
		<-release
		return 0, 0, nil
	}
	require.Empty(t, f.ReportJSON(ctx))
	require.Len(t, f.reportSem, 1)
	require.Empty(t, f.ReportJSON(ctx))
	close(release)
	require.NotEmpty(t, f.ReportJSON(t.Context()))
}

func TestDiskLog(t *testing.T) {
	var out bytes.Buffer
	d := diskLog{logger: slog.New(slog.NewTextHandler(&out, nil))}
	now := time.Unix(1e9, 0)
	for i, step := range []struct {
		after   time.Duration
		leftMiB uint64
		want    string
	}{
		{0, 2000, ""},
		{0, 1400, "WARN"},
		{time.Minute, 1550, ""},
		{time.Minute, 1400, ""},
		{time.Hour, 1400, "WARN"},
		{0, 690, "WARN"},
		{0, 400, ""},
		{0, 290, "ERROR"},
		{0, 280, ""},
		{0, 5000, "INFO"},
		{0, 5000, ""},
	} {
		out.Reset()
		now = now.Add(step.after)
		d.maybeWarn(t.Context(), now, step.leftMiB<<20, 10_000<<20)
		_, line, _ := strings.Cut(out.String(), "level=")
		level, _, _ := strings.Cut(line, " ")
		require.Equal(t, step.want, level, "step %d", i)
	}
}

// setBackClock is a clock whose system time was set back by a year. Since measures earlier readings monotonically.
type setBackClock struct{ *clock.Manual }

func (c setBackClock) Now() time.Time { return c.Manual.Now().AddDate(-1, 0, 0) }

// A correction of a member's clock must not hide that the backups have stopped.
func TestBackupsAfterClockWasAhead(t *testing.T) {
	c := newCluster()
	f := c[1]
	f.lastFetch = f.started
	f.backups = []time.Time{f.started}
	c.advance(72 * time.Hour)
	f.cfg.Clock = setBackClock{f.clock}
	require.Contains(t, c.findings(t), "The continuous backup has fetched nothing for 3 days.")
}

// resumedClock is the clock of a host that was suspended for three days. Its monotonic clock stood still.
type resumedClock struct{ *clock.Manual }

func (c resumedClock) Now() time.Time { return c.Manual.Now().Add(72 * time.Hour) }

func TestBackupsAfterSuspend(t *testing.T) {
	f := newCluster()[1]
	f.cfg.Clock = resumedClock{f.clock}
	require.Equal(t, f.started, f.adjustForClockStep(f.started))
}
