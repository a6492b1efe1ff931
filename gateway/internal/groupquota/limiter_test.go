package groupquota

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// fakeStore has the sizes that the test sets. All keys but the events are in core.
type fakeStore struct {
	coreBytes, eventBytes int64
	rows                  map[string][]byte
	err                   error
}

func (s *fakeStore) Bytes() int64 { return s.coreBytes + s.eventBytes }

func (s *fakeStore) GroupBytes(g mvcc.GroupID) int64 {
	if g == mvcc.CoreGroup {
		return s.coreBytes
	}
	return s.eventBytes
}

func (s *fakeStore) Records(string) (int64, map[string][]byte, error) { return 0, s.rows, s.err }

func newLimiter(t *testing.T, store Store, groups string, cfg Config) *Limiter {
	t.Helper()
	var err error
	cfg.Routes, err = route.Parse(groups, route.DefaultEtcdPrefix)
	require.NoError(t, err)
	cfg.OnRefusal = func(string) {}
	return New(store, cfg)
}

// shares returns the ShareFunc of a write that adds to core and to the events.
func shares(coreBytes, eventBytes int64) ShareFunc {
	return (&fakeStore{coreBytes: coreBytes, eventBytes: eventBytes}).GroupBytes
}

func TestBuiltInQuota(t *testing.T) {
	for _, c := range []struct {
		groups                      string
		storeQuota, coreBytes, want int64
	}{
		{"events#g", 1000, 0, 500},
		{"events#g", 1000, 900, 50},
		{"events#g", 1000, 2000, 1},
		{"pods#pods;events.k8s.io/events#g", 1000, 0, 500},
		{"events#g", -1, 0, 0},
		{"events#g;leases#g", 1000, 0, 0},
		{"leases#g", 1000, 0, 0},
		{"example.com/events#g", 1000, 0, 0},
	} {
		l := newLimiter(t, &fakeStore{coreBytes: c.coreBytes, eventBytes: 30}, c.groups, Config{QuotaBytes: c.storeQuota})
		require.Equal(t, c.want, l.QuotaBytes("g"), "%+v", c)
		require.Zero(t, l.QuotaBytes(route.CoreName))
	}
}

func TestWritesInFlightHoldRoom(t *testing.T) {
	l := newLimiter(t, &fakeStore{}, "events#events", Config{QuotaBytes: 200_000, GroupQuotaBytes: map[string]int64{"core": 100_000}})
	require.True(t, l.Admits(10, shares(0, 10)))
	require.False(t, l.Admits(60_000, shares(0, 60_000)))
	first, err := l.Reserve(shares(0, 60_000))
	require.NoError(t, err)
	_, err = l.Reserve(shares(60_000, 60_000))
	require.ErrorIs(t, rpctypes.Error(err), rpctypes.ErrNoSpace)
	first.Release()
	_, err = l.Reserve(shares(60_000, 60_000))
	require.NoError(t, err, "a refused write must keep no room in core")
}

func TestStoredQuotasOverride(t *testing.T) {
	store := &fakeStore{coreBytes: 200, eventBytes: 30}
	l := newLimiter(t, store, "events#events", Config{QuotaBytes: 1000, GroupQuotaBytes: map[string]int64{"core": 300}})
	list := func() (all []string) {
		for _, q := range l.Quotas() {
			all = append(all, fmt.Sprint(q.Prefix, " ", q.UsedBytes, q.QuotaBytes, q.UnsetQuotaBytes, " ", q.Origin))
		}
		return all
	}
	require.Equal(t, []string{"group:core 200 300 300 flag", "group:events 30 400 400 built-in"}, list())

	store.rows = map[string][]byte{"group:core": []byte("0"), "group:events": []byte("900"), "group:gone": []byte("5"), "*": []byte("1")}
	require.NoError(t, l.Reload())
	store.err = errors.New("cannot read")
	require.Error(t, l.Reload())
	require.Equal(t, []string{"group:core 200 0 300 command", "group:events 30 900 400 command", "group:gone 0 5 0 command"}, list())
	_, err := l.Reserve(shares(500, 500))
	require.NoError(t, err)
}
