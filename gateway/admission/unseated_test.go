package admission

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/pkg/testing/kvreq"
	"github.com/pebbledash/pebbledash/storage/route"
)

// offerUntilQueued admits writes to the keys in turn, until each key's next write would have to wait. It returns the
// bytes of the admitted writes.
func offerUntilQueued(t *testing.T, l *Limiter, keys []string, valueBytes int) (bytes int) {
	t.Helper()
	value := make([]byte, valueBytes)
	for isAdmitted := true; isAdmitted; {
		isAdmitted = false
		for _, key := range keys {
			v := l.Arrive("", &pb.PutRequest{Key: []byte(key), Value: value})
			t.Cleanup(v.Leave)
			if v.Admitted() {
				isAdmitted = true
				bytes += valueBytes
			}
		}
	}
	return bytes
}

// A storm that has filled its share and all seats leaves room for other resources, and for other control planes.
func TestStormLeavesRoomForOthers(t *testing.T) {
	var manyResources []string
	for i := range 300 {
		manyResources = append(manyResources, fmt.Sprintf("/a/example.com/r%d/x", i))
	}
	for name, c := range map[string]struct {
		keys       []string
		valueBytes int
		quietKey   string
	}{
		"large":          {[]string{"/a/example.com/widgets/x"}, 300_000, "/a/pods/x"},
		"small":          {[]string{"/a/example.com/widgets/x"}, 100, "/a/minions/x"},
		"same resource":  {[]string{"/a/pods/x"}, 300_000, "/b/pods/x"},
		"many resources": {manyResources, 10_000, "/b/pods/x"},
	} {
		t.Run(name, func(t *testing.T) {
			planes := route.NewPlanes("/*")
			planes.Observe([]byte("/a/pods/x"))
			planes.Observe([]byte("/b/pods/x"))
			l := newLimiter(t, Config{Planes: planes, MaxMutatingInflight: 8, MaxUnseatedBytes: DefaultMaxUnseatedBytes})
			require.Less(t, offerUntilQueued(t, l, c.keys, c.valueBytes), DefaultMaxUnseatedBytes)
			require.EqualValues(t, 6, seatsIn(l.gates[Mutating].state.Load()), "the storm does not hold all seats")
			for range 5 {
				v := l.Arrive("", kvreq.KubeTxn(c.quietKey, 1))
				t.Cleanup(v.Leave)
				require.True(t, v.Admitted())
			}
		})
	}
}

func TestOnlyWritesOfOneKeyNeedNoSeat(t *testing.T) {
	const key = "/registry/pods/a"
	twoKeys := kvreq.KubeTxn(key, 1)
	twoKeys.Success = append(twoKeys.Success, kvreq.KubeTxn(key+"b", 1).Success...)
	for name, c := range map[string]struct {
		req   any
		seats int64
	}{
		"put":          {put(key), 0},
		"update":       {kvreq.KubeTxn(key, 1), 0},
		"delete":       {&pb.DeleteRangeRequest{Key: []byte(key)}, 0},
		"range delete": {&pb.DeleteRangeRequest{Key: []byte(key), RangeEnd: []byte(key + "z")}, 1},
		"two keys":     {twoKeys, 1},
	} {
		l := newLimiter(t, Config{MaxMutatingInflight: 8, MaxUnseatedBytes: DefaultMaxUnseatedBytes})
		v := l.Arrive("", c.req)
		require.Equal(t, c.seats, seatsIn(l.gates[Mutating].state.Load()), name)
		require.Equal(t, c.seats, v.resource.counts[Mutating].seats.Load(), name)
		v.Leave()
	}
}

func TestUnseatedWritesObeyResourceLimits(t *testing.T) {
	limits, err := ParseResourceLimits("pods#3")
	require.NoError(t, err)
	l := newLimiter(t, Config{MaxMutatingInflight: 8, MaxUnseatedBytes: DefaultMaxUnseatedBytes, Resources: limits})
	require.Equal(t, 3, offerUntilQueued(t, l, []string{"/registry/pods/a"}, 1))
}
