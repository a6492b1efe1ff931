package mirror

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

// sentEvents returns the number of events that the source's members have sent to watches.
func (s *source) sentEvents() (sum float64) {
	for _, m := range s.members {
		n, err := readMetric(s.t.Context(), s.tls, m.Endpoint(), "etcd_debugging_mvcc_events_total")
		require.NoError(s.t, err)
		sum += n
	}
	return sum
}

// missManyRevisions checks that the mirror gets each of them, but not from a watch of etcd.
func (p *play) missManyRevisions(in incident) {
	const missed = 6000
	s := p.source
	before := p.awaitKeys()
	// A silent cut would leave a watch behind, which gets the events as they come.
	end := p.beginAbsence(strings.TrimPrefix(in.absence, "silent "))
	var writers errgroup.Group
	writers.SetLimit(64)
	for i := range missed {
		writers.Go(func() error { return errorOf(s.client.Put(p.t.Context(), "many", fmt.Sprint(i))) })
	}
	require.NoError(p.t, writers.Wait())
	// The timeline gets only the last of them.
	p.timeline().last = s.revision() - 1
	middle := p.timeline().last - missed/2
	want, err := readKeys(p.t.Context(), s.client, middle)
	require.NoError(p.t, err)
	events := s.sentEvents()
	end()
	require.Len(p.t, p.awaitKeys().Gaps, len(before.Gaps))
	got, err := readKeys(p.t.Context(), p.mirror.client, middle)
	require.NoError(p.t, err)
	require.Equal(p.t, want, got)
	if !s.isPebbledash {
		require.Less(p.t, s.sentEvents()-events, float64(missed/2), "the mirror has caught up by a watch")
	}
}

// defragment checks that a mirror which replays slowly does not hold up a defragmentation.
func (p *play) defragment() {
	s := p.source
	m := p.mirror
	m.stop()
	// The file keeps this size, which is above all buffers of a connection.
	for range 24 {
		s.put("ballast", strings.Repeat("b", 1<<20))
	}
	s.put("ballast", "")
	p.record()
	s.compact(p.timeline().last)
	args := m.args
	m.args = append(slices.Clone(args), "--snapshot-rate=1")
	m.start()
	m.awaitMetric("pebbledash_mirror_snapshots_total", func(n float64) bool { return n > 0 })
	m.awaitStatus("the download to begin", func(st status) bool { return st.State != waiting })
	ctx, cancel := context.WithTimeout(p.t.Context(), hangTimeout)
	defer cancel()
	for _, member := range s.members {
		require.NoError(p.t, errorOf(s.client.Defragment(ctx, member.Endpoint())), "the mirror's download holds up a defragmentation")
	}
	m.kill()
	m.args = args
	m.start()
}

// raiseAlarm checks that the mirror shows an alarm of its source, and goes on.
func (p *play) raiseAlarm() {
	s := p.source
	list, err := s.client.MemberList(p.t.Context())
	require.NoError(p.t, err)
	alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE, MemberID: list.Members[0].ID}
	s.do(func(ctx context.Context) error {
		return errorOf(pb.NewMaintenanceClient(s.client.ActiveConnection()).Alarm(ctx, alarm))
	})
	p.mirror.awaitStatus("the source's alarm", func(st status) bool { return st.State == inStep && strings.Contains(st.Problem, "NOSPACE") })
	s.do(func(ctx context.Context) error {
		return errorOf(s.client.AlarmDisarm(ctx, &clientv3.AlarmMember{MemberID: alarm.MemberID, Alarm: alarm.Alarm}))
	})
	p.mirror.awaitStatus("the end of the alarm", func(st status) bool { return st.Problem == "" })
}
