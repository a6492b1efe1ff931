package alarms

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

	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Set is an immutable set of raised alarms.
type Set struct {
	List []alarm.Alarm
	// NoSpace is set if the whole store is out of quota.
	NoSpace bool
	Corrupt bool
}

// Store is the part of gateway.Store that this package uses.
type Store interface {
	Records(table string) (version int64, rows map[string][]byte, err error)
	LinearizableRecords(ctx context.Context, table string) (version int64, rows map[string][]byte, err error)
	WriteRecords(ctx context.Context, table string, version int64, writes []mvcc.RecordWrite) (now int64, err error)
}

// Cache caches the cluster's alarms. It reads them from this member's state.
type Cache struct {
	store   Store
	log     *slog.Logger
	gauge   *prometheus.GaugeVec
	Current atomic.Pointer[Set]
	// loadMu serializes calls to Cache.Load, so that older alarms cannot replace newer ones. It is taken before the
	// store's locks.
	loadMu sync.Mutex
	// RaiseSem serializes calls to Cache.Raise, so that concurrent requests raise an alarm only once.
	RaiseSem chan struct{}
}

// New returns a cache that holds the store's current alarms.
func New(store Store, log *slog.Logger, gauge *prometheus.GaugeVec) *Cache {
	a := &Cache{store: store, log: log, gauge: gauge, RaiseSem: make(chan struct{}, 1)}
	a.Current.Store(new(Set))
	a.Load()
	return a
}

// Load refreshes the cache from the store. It is called after each change of the alarm table.
func (a *Cache) Load() {
	a.loadMu.Lock()
	defer a.loadMu.Unlock()
	_, rows, err := a.store.Records(alarm.Table)
	if err != nil {
		a.log.Error("cannot read the alarms", slog.Any("error", err))
		return
	}
	next := new(Set)
	for row := range rows {
		al, ok := alarm.Parse(row)
		if !ok {
			continue
		}
		next.List = append(next.List, al)
		next.Corrupt = next.Corrupt || al.Kind == alarm.Corrupt
		next.NoSpace = next.NoSpace || al.Kind == alarm.NoSpace
	}
	slices.SortFunc(next.List, func(x, y alarm.Alarm) int { return strings.Compare(x.Row(), y.Row()) })
	if slices.Equal(a.Current.Load().List, next.List) {
		// Nothing has changed. Do not rebuild the gauge, because a concurrent scrape could see it empty.
		return
	}
	before := a.Current.Swap(next)
	a.gauge.Reset()
	for _, m := range next.Members() {
		a.gauge.WithLabelValues(member.FormatID(m.MemberID), m.Alarm.String()).Set(1)
	}
	for _, al := range next.List {
		if !slices.Contains(before.List, al) {
			a.log.Warn("raised an alarm", slog.String("alarm", al.Row()))
		}
	}
	for _, al := range before.List {
		if !slices.Contains(next.List, al) {
			a.log.Info("disarmed an alarm", slog.String("alarm", al.Row()))
		}
	}
}

// HasCorruptAlarm reports whether there is a CORRUPT alarm for the given member. An alarm for member 0 applies to all
// members.
func (s *Set) HasCorruptAlarm(id uint64) bool {
	return s.Corrupt && slices.ContainsFunc(s.List, func(a alarm.Alarm) bool {
		return a.Kind == alarm.Corrupt && (a.Member == id || a.Member == 0)
	})
}

// QuotaReached reports whether a NOSPACE alarm is raised.
func (a *Cache) QuotaReached() bool { return a.Current.Load().NoSpace }

// Members returns the alarms as etcd's AlarmMember messages.
func (s *Set) Members() []*pb.AlarmMember {
	var out []*pb.AlarmMember
	for _, a := range s.List {
		out = append(out, &pb.AlarmMember{MemberID: a.Member, Alarm: pb.AlarmType(a.Kind)})
	}
	return out
}

// Change raises or disarms an alarm. It returns that alarm, unless there was none to disarm. If check is not nil, it
// may refuse the change after this member's records were brought up to date.
func (a *Cache) Change(ctx context.Context, raise bool, al alarm.Alarm, check func() error) ([]alarm.Alarm, error) {
	for {
		version, rows, err := a.store.LinearizableRecords(ctx, alarm.Table)
		if err == nil && check != nil {
			err = check()
		}
		if err != nil {
			return nil, err
		}
		write := mvcc.RecordWrite{Key: al.Row()}
		switch _, exists := rows[write.Key]; {
		case raise && exists:
			return []alarm.Alarm{al}, nil
		case raise:
			write.Value = []byte{}
		case !exists:
			return nil, nil
		}
		_, err = a.store.WriteRecords(ctx, alarm.Table, version, []mvcc.RecordWrite{write})
		if !errors.Is(err, evaluate.ErrRecordsChanged) {
			return []alarm.Alarm{al}, err
		}
	}
}

// raiseTimeout bounds a call of raise, including its wait for earlier calls.
const raiseTimeout = 10 * time.Second

// Raise activates an alarm, unless the alarm is already active. It returns false on failure.
func (a *Cache) Raise(ctx context.Context, al alarm.Alarm) bool {
	ctx, cancel := context.WithTimeout(ctx, raiseTimeout)
	defer cancel()
	select {
	case a.RaiseSem <- struct{}{}:
		defer func() { <-a.RaiseSem }()
	case <-ctx.Done():
		return false
	}
	if slices.Contains(a.Current.Load().List, al) {
		return true
	}
	_, err := a.Change(ctx, true, al, nil)
	if err != nil {
		a.log.Warn("cannot raise an alarm", slog.String("alarm", al.Row()), slog.Any("error", err))
	}
	return err == nil
}
