package checkup

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// answer returns the view of the member with the given index, as the command receives it.
func (c *cluster) answer(t *testing.T, i int) Answer {
	t.Helper()
	c.advance(minPause)
	view, err := c[i].Monitor.Status(t.Context())
	require.NoError(t, err)
	text, err := json.Marshal(view)
	require.NoError(t, err)
	a := Answer{Endpoint: view.Self().Name}
	require.NoError(t, json.Unmarshal(text, &a.Status))
	return a
}

// changedSource is a member whose groups, or whose reports of the others, differ from the fake's.
type changedSource struct {
	*fake
	groups []member.GroupStatus
	report *Report
}

func (s changedSource) Groups() []member.GroupStatus { return s.groups }

func (s changedSource) AskReport(ctx context.Context, id uint64) ([]byte, error) {
	if s.report == nil || id != 2 {
		return s.fake.AskReport(ctx, id)
	}
	s.report.Started = s.started
	s.report.Time = s.clock.Now()
	return json.Marshal(s.report)
}

// runLastRelease makes m2 report as the last release does.
func (c *cluster) runLastRelease(findings ...Finding) {
	c[0].cfg.Source = changedSource{fake: c[0], report: &Report{Version: "v0.4.0", Findings: findings}}
}

func TestWhenAMemberMayBeStopped(t *testing.T) {
	const day = 24 * time.Hour
	for _, c := range []struct {
		change         func(*cluster)
		needsAttention bool
		waitsFor       string
	}{
		{func(*cluster) {}, false, ""},
		{func(c *cluster) { c.runLastRelease() }, false, ""},

		// A restart may be the remedy for these.
		{func(c *cluster) { c[1].freeBytes = 14 << 30 }, true, ""},
		{func(c *cluster) { c[1].setCertExpiry(day) }, true, ""},
		{func(c *cluster) { c[0].rows = map[string][]byte{alarm.Alarm{Kind: alarm.NoSpace}.Row(): nil} }, true, ""},
		{func(c *cluster) { c.runLastRelease(Finding{Level: Bad, Summary: "The certificate expires."}) }, true, ""},

		{func(c *cluster) { c[2].isDown = true }, true, "m3: not connected"},
		{func(c *cluster) { c[2].askErr = context.DeadlineExceeded }, true, "m3: no answer"},
		{func(c *cluster) { c[2].repair.Step = member.RepairWaiting }, true, "m3: being repaired"},
		{func(c *cluster) { c[1].groupErr = errors.New("behind") }, true, "m2: not ready"},
		{func(c *cluster) { c[1].readErr = errors.New("late") }, true, "m2: not ready"},
		{func(c *cluster) { c[1].cfg.IsServing = func() bool { return false } }, true, "m2: not ready"},
		{func(c *cluster) {
			c[1].freeBytes = 1 << 20
			c[1].diskErr = errors.New("full")
		}, true, "m2: not ready"},
		{func(c *cluster) { c.runLastRelease(noLeaderFinding()) }, true, "m2: not ready"},
		{func(c *cluster) { c.runLastRelease(Finding{Level: Bad, Summary: "A file is damaged."}) }, true, "m2: A file is damaged"},
		{func(c *cluster) { c[1].setCertExpiry(-day) }, true, "m2: The certificate for members has expired"},
		{func(c *cluster) {
			c[1].metrics.NewGauge(prometheus.GaugeOpts{Name: "pebbledash_peer_detour", Help: "Detour."}).Set(1)
		}, true, "m2: The link to another member is cut, so other members relay its messages"},
		{func(c *cluster) { c[0].closed = 5000 }, true, "m2, m3: The member is more than 1000 revisions behind"},
		{
			func(c *cluster) { c[0].rows = map[string][]byte{alarm.Alarm{Kind: alarm.Corrupt}.Row(): nil} },
			true, "m1: not ready; m2: not ready; m3: not ready",
		},
		{func(c *cluster) {
			c[1].cfg.Source = changedSource{fake: c[1], groups: []member.GroupStatus{
				{Replicas: group.Replicas{Voters: []uint64{1, 2, 3}}}, {Replicas: group.Replicas{Voters: []uint64{1, 2}}},
			}}
		}, true, "m2: A change of the members has not reached all raft groups yet"},
		{
			func(c *cluster) {
				c[0].cfg.Mirror = func() *Mirror { return &Mirror{State: "copying", IsBehind: true} }
			},
			false, "the mirror is not in step: copying",
		},
	} {
		all := newCluster()
		require.True(t, Conclude([]Answer{all.answer(t, 0)}).MayStopOne) // The next answer must not repeat this one.
		c.change(all)
		v := Conclude([]Answer{all.answer(t, 0)})
		require.Equal(t, c.waitsFor, strings.Join(v.WaitsFor, "; "))
		require.Equal(t, c.waitsFor == "", v.MayStopOne, c.waitsFor)
		require.Equal(t, c.needsAttention, v.NeedsAttention, "%v", v.Findings)
	}
}

func TestTwoMembersHaveNoneToSpare(t *testing.T) {
	c := newCluster()
	c[2].isRemoved = true
	v := Conclude([]Answer{c.answer(t, 0), {Endpoint: "m3", Err: errors.New("refused")}})
	require.True(t, v.IsReady)
	require.False(t, v.MayStopOne)
	require.Equal(t, []string{"m3: refused"}, v.Notes)
}

// Members that cannot reach each other each give their own account.
func TestViewsOfSplitMembers(t *testing.T) {
	c := newCluster()
	for i, f := range c {
		f.isDown = true
		f.leader = 0
		f.closed = int64(10 + i)
	}
	v := Conclude([]Answer{c.answer(t, 0), c.answer(t, 1)})
	require.Equal(t, []string{"m1: not ready", "m2: not ready", "m3: not connected"}, v.WaitsFor)
	require.Equal(t, int64(11), v.Members[1].Revision)
	require.Equal(t, "m1, m2: "+noLeaderFinding().Summary, v.Findings[0].Headline())
}

func TestEndpointsThatDoNotFit(t *testing.T) {
	c := newCluster()
	stranger := c.answer(t, 1)
	stranger.Status.ClusterID = "other"
	require.Regexp(t, "^m2 is no member of this cluster", Conclude([]Answer{c.answer(t, 0), stranger}).WaitsFor[0])

	first := c.answer(t, 0)
	first.Status.Members[1].ClientURLs = []string{"https://m2:2379"}
	v := Conclude([]Answer{first, {Endpoint: "m2:2379", Err: errors.New("bad certificate")}})
	require.Equal(t, []string{"m2: The member runs, but does not answer at m2:2379"}, v.WaitsFor)

	v = Conclude([]Answer{{Endpoint: "m2:2379", Err: errors.New("refused")}})
	require.True(t, v.NeedsAttention)
	require.False(t, v.IsReady)
}

func TestBasicViews(t *testing.T) {
	answer := func(id uint64, hasRead bool, alarms ...string) Answer {
		st := &pb.StatusResponse{Header: &pb.ResponseHeader{MemberId: id}, Leader: 1, Errors: alarms}
		return Answer{Status: BasicStatus(st, []*pb.Member{{ID: 1, Name: "m1"}, {ID: 2, Name: "m2"}, {ID: 3, Name: "m3"}}, hasRead)}
	}
	require.True(t, Conclude([]Answer{answer(1, true), answer(2, true), answer(3, true)}).MayStopOne)
	v := Conclude([]Answer{answer(1, true, "memberID:1 alarm:NOSPACE"), answer(2, false)})
	require.Equal(t, []string{"m2: not ready", "m3: no answer"}, v.WaitsFor)
	require.Len(t, v.Findings, 3)
	require.False(t, Conclude([]Answer{answer(1, true, "alarm:CORRUPT"), answer(2, true), answer(3, true)}).IsReady)
}

func TestRestrictedView(t *testing.T) {
	c := newCluster()
	c[1].metrics.NewCounterVec(prometheus.CounterOpts{Name: heldMetric, Help: "Held."}, []string{"resource"}).WithLabelValues("gadgets").Add(30)
	c[0].cfg.PlaneQuotas = func() []Quota { return []Quota{{KindPlane, "/own", 9, 10}, {KindPlane, "/foreign", 1, 10}} }
	c[0].cfg.Mirror = func() *Mirror { return &Mirror{Source: "https://foreign:2379"} }
	view := c.answer(t, 0).Status
	require.Equal(t, []Held{{"gadgets", 30}}, view.Held)
	view.Restrict(func([]route.Prefix) []route.Prefix { return []route.Prefix{"/own"} })
	text, err := json.Marshal(view)
	require.NoError(t, err)
	require.NotRegexp(t, "gadgets|foreign", string(text))
	require.Regexp(t, "needs attention.*/own has used 90%", string(text))
}

func TestHiddenFindingBlocksStop(t *testing.T) {
	c := newCluster()
	c.runLastRelease(Finding{Level: Bad, AdminOnly: true, Summary: "Other members will refuse this member's certificate."})
	a := c.answer(t, 0)
	a.Status.Restrict(func([]route.Prefix) []route.Prefix { return nil })
	require.Equal(t, []string{"m2: A control plane or a client needs attention"}, Conclude([]Answer{a}).WaitsFor)
}
