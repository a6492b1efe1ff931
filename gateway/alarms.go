package gateway

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// alarmSet is an immutable set of raised alarms.
type alarmSet struct {
	list []alarm.Alarm
	// noSpace is set if the whole store is out of quota.
	noSpace bool
	// groups holds the groups that are out of quota.
	groups  mvcc.GroupSet
	corrupt bool
}

// alarms caches the cluster's alarms. It reads them from this member's state.
type alarms struct {
	store   Store
	routes  *route.Table
	log     *slog.Logger
	gauge   *prometheus.GaugeVec
	current atomic.Pointer[alarmSet]
	// loadMu serializes calls to alarms.load, so that older alarms cannot replace newer ones. It is taken before the
	// store's locks.
	loadMu sync.Mutex
	// raiseSem serializes calls to alarms.raise, so that concurrent requests raise an alarm only once.
	raiseSem chan struct{}
}

func newAlarms(store Store, routes *route.Table, log *slog.Logger, gauge *prometheus.GaugeVec) *alarms {
	a := &alarms{store: store, routes: routes, log: log, gauge: gauge, raiseSem: make(chan struct{}, 1)}
	a.current.Store(new(alarmSet))
	a.load()
	return a
}

// load refreshes the cache from the store. It is called after each change of the alarm table.
func (a *alarms) load() {
	a.loadMu.Lock()
	defer a.loadMu.Unlock()
	_, rows, err := a.store.Records(alarm.Table)
	if err != nil {
		a.log.Error("cannot read the alarms", slog.Any("error", err))
		return
	}
	next := new(alarmSet)
	for row := range rows {
		al, ok := alarm.Parse(row)
		if !ok {
			continue
		}
		next.list = append(next.list, al)
		g, found := a.routes.Lookup(al.Group)
		switch {
		case al.Kind == alarm.Corrupt:
			next.corrupt = true
		case al.Kind == alarm.NoSpace && al.Group == "":
			next.noSpace = true
		case al.Kind == alarm.NoSpace && found:
			next.groups = next.groups.With(g.ID)
		}
	}
	slices.SortFunc(next.list, func(x, y alarm.Alarm) int { return strings.Compare(x.Row(), y.Row()) })
	if slices.Equal(a.current.Load().list, next.list) {
		// Nothing has changed. Do not rebuild the gauge, because a concurrent scrape could see it empty.
		return
	}
	before := a.current.Swap(next)
	a.gauge.Reset()
	for _, m := range next.members() {
		a.gauge.WithLabelValues(member.FormatID(m.MemberID), m.Alarm.String()).Set(1)
	}
	for _, al := range next.list {
		if !slices.Contains(before.list, al) {
			a.log.Warn("raised an alarm", slog.String("alarm", al.Row()))
		}
	}
	for _, al := range before.list {
		if !slices.Contains(next.list, al) {
			a.log.Info("disarmed an alarm", slog.String("alarm", al.Row()))
		}
	}
}

// hasCorruptAlarm reports whether there is a CORRUPT alarm for the given member. An alarm for member 0 applies to all
// members.
func (s *alarmSet) hasCorruptAlarm(id uint64) bool {
	return s.corrupt && slices.ContainsFunc(s.list, func(a alarm.Alarm) bool {
		return a.Kind == alarm.Corrupt && (a.Member == id || a.Member == 0)
	})
}

// quotaReached reports whether a NOSPACE alarm is raised, for the store or for a group.
func (a *alarms) quotaReached() bool {
	now := a.current.Load()
	return now.noSpace || now.groups != 0
}

// members returns the alarms as etcd's AlarmMember messages. Alarms that differ only in their raft group are merged.
func (s *alarmSet) members() []*pb.AlarmMember {
	var out []*pb.AlarmMember
	for _, a := range s.list {
		isSameAlarm := func(m *pb.AlarmMember) bool { return m.MemberID == a.Member && m.Alarm == pb.AlarmType(a.Kind) }
		if !slices.ContainsFunc(out, isSameAlarm) {
			out = append(out, &pb.AlarmMember{MemberID: a.Member, Alarm: pb.AlarmType(a.Kind)})
		}
	}
	return out
}

// change raises or disarms an alarm, and returns the affected alarms. A member can have the same alarm for several
// groups, and disarming clears them all.
func (a *alarms) change(ctx context.Context, raise bool, al alarm.Alarm) ([]alarm.Alarm, error) {
	for {
		version, rows, err := a.store.LinearizableRecords(ctx, alarm.Table)
		if err != nil {
			return nil, err
		}
		var changed []alarm.Alarm
		var writes []mvcc.RecordWrite
		if _, exists := rows[al.Row()]; raise && !exists {
			changed = append(changed, al)
			writes = append(writes, mvcc.RecordWrite{Key: al.Row(), Value: []byte{}})
		}
		for row := range rows {
			if other, ok := alarm.Parse(row); ok && !raise && other.Kind == al.Kind && other.Member == al.Member {
				changed = append(changed, other)
				writes = append(writes, mvcc.RecordWrite{Key: row})
			}
		}
		if len(writes) == 0 && raise {
			return []alarm.Alarm{al}, nil // The alarm is already raised.
		}
		if len(writes) == 0 {
			return nil, nil
		}
		_, err = a.store.WriteRecords(ctx, alarm.Table, version, writes)
		if !errors.Is(err, evaluate.ErrRecordsChanged) {
			return changed, err
		}
	}
}

// raiseTimeout bounds a call of raise, including its wait for earlier calls.
const raiseTimeout = 10 * time.Second

// raise activates an alarm, unless the alarm is already active. It returns false on failure.
func (a *alarms) raise(ctx context.Context, al alarm.Alarm) bool {
	ctx, cancel := context.WithTimeout(ctx, raiseTimeout)
	defer cancel()
	select {
	case a.raiseSem <- struct{}{}:
		defer func() { <-a.raiseSem }()
	case <-ctx.Done():
		return false
	}
	if slices.Contains(a.current.Load().list, al) {
		return true
	}
	_, err := a.change(ctx, true, al)
	if err != nil {
		a.log.Warn("cannot raise an alarm", slog.String("alarm", al.Row()), slog.Any("error", err))
	}
	return err == nil
}

var (
	errNoSuchAlarm       = status.Error(codes.InvalidArgument, "pebbledash: unknown alarm type")
	errNoSuchAlarmAction = status.Error(codes.InvalidArgument, "pebbledash: no such alarm action")
)

// Alarm handles a request to list, raise or disarm alarms.
func (s *maintenanceServer) Alarm(ctx context.Context, r *pb.AlarmRequest) (*pb.AlarmResponse, error) {
	may := users.Admin
	if r.Action == pb.AlarmRequest_GET {
		may = users.Authenticated
	}
	if err := s.checkPermission(ctx, may); err != nil {
		return nil, err
	}
	resp := &pb.AlarmResponse{}
	al := alarm.Alarm{Kind: alarm.Kind(r.Alarm), Member: r.MemberID}
	switch r.Action {
	case pb.AlarmRequest_GET:
		if _, _, err := s.store.LinearizableRecords(ctx, alarm.Table); err != nil {
			return nil, toGRPC(err)
		}
		s.alarms.load() // The callback that refreshes the cache might not have run yet.
		for _, m := range s.alarms.current.Load().members() {
			if r.Alarm == pb.AlarmType_NONE || m.Alarm == r.Alarm {
				resp.Alarms = append(resp.Alarms, m)
			}
		}
	case pb.AlarmRequest_ACTIVATE, pb.AlarmRequest_DEACTIVATE:
		if _, known := pb.AlarmType_name[int32(r.Alarm)]; !known {
			return nil, errNoSuchAlarm
		}
		raise := r.Action == pb.AlarmRequest_ACTIVATE
		if r.Alarm == pb.AlarmType_NONE {
			break
		}
		bounded, cancel := context.WithTimeout(ctx, s.cfg.RequestTimeout)
		defer cancel()
		changed, err := s.alarms.change(bounded, raise, al)
		if err != nil {
			return nil, toGRPC(translateTimeout(ctx, err))
		}
		s.alarms.load() // The caller's next request must see the change.
		resp.Alarms = (&alarmSet{list: changed}).members()
	default:
		// Refuse an unknown action. etcd would append the request to its raft log and then fail at every restart.
		return nil, errNoSuchAlarmAction
	}
	resp.Header = s.header(0)
	return resp, nil
}

// QuotaReached reports whether a NOSPACE alarm is raised. During this alarm, admission control favours deletes and
// compactions, because they free space.
func (s *Server) QuotaReached() bool { return s.alarms.quotaReached() }
