package controlplanes

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/route"
)

const testQuotaBytes = 64 << 20

func newTestMeter() *Meter {
	m := NewMeter(route.NewPlanes("/*"), Quotas{"": testQuotaBytes}, nil)
	m.planes.Observe([]byte("/a/x"))
	m.planes.Observe([]byte("/b/x"))
	return m
}

// fill updates a key as kube-apiserver does, until the quota refuses it. It returns the control plane's size in MiB.
func fill(t *testing.T, m *Meter, key, value string) float64 {
	t.Helper()
	put := &evaluate.Put{Key: []byte(key), Value: []byte(value + strings.Repeat(" ", 4000))}
	txn := &evaluate.Txn{Compare: []evaluate.Compare{{Target: evaluate.CompareMod, Key: put.Key, Number: 5}}, Success: []evaluate.Op{put}}
	for range 100_000 {
		r, err := m.Reserve(txn, nil)
		if err != nil {
			require.False(t, m.Admits(txn, 4000))
			break
		}
		m.count([]*mvccpb.Event{{Kv: &mvccpb.KeyValue{Key: put.Key, Value: put.Value, Version: 2}}})
		r.Release()
	}
	return float64(m.accountOf(put.Key).bytes()) / (1 << 20)
}

const beingDeleted = `{"metadata":{"deletionTimestamp":"2026-12-01T14:05:00Z"}}`

func TestHeadroomIsBounded(t *testing.T) {
	m := newTestMeter()
	require.InDelta(t, 64, fill(t, m, "/a/pods/n/p", "{}"), 0.1)
	require.InDelta(t, 64, fill(t, m, "/a/leases/n/l", strings.Repeat("x", maxLeaseBytes)), 0.1)
	require.InDelta(t, 72, fill(t, m, "/a/secrets/n/s", "k8s:enc:aescbc:v1:k:"), 0.1)
	require.InDelta(t, 80, fill(t, m, "/a/pods/n/p", beingDeleted), 0.1)
	require.InDelta(t, 80, fill(t, m, "/b/pods/n/p", "k8s:enc:aescbc:v1:k:"), 0.1)
	_, err := m.Reserve(&evaluate.Put{Key: []byte("/a/leases/n/new")}, nil)
	require.ErrorIs(t, err, ErrFull)
	require.InDelta(t, 96, fill(t, m, "/a/leases/n/l", "{}"), 0.1)
}

func TestLoweredQuotaLeavesHeadroom(t *testing.T) {
	m := newTestMeter()
	fill(t, m, "/a/pods/n/p", "{}")
	require.NoError(t, m.Reload(func(string) (int64, map[string][]byte, error) { return 1, map[string][]byte{"/a": []byte("1000")}, nil }))
	require.InDelta(t, 68, fill(t, m, "/a/pods/n/p", beingDeleted), 0.1)
}

func TestWritesInFlightAreCharged(t *testing.T) {
	m := newTestMeter()
	value := make([]byte, testQuotaBytes/3)
	valueOf := func([]byte) ([]byte, error) { return value, nil }
	keep := func(key string) evaluate.Op { return &evaluate.Put{Key: []byte(key), IgnoreValue: true} }
	txn := &evaluate.Txn{
		Success: []evaluate.Op{keep("/a/1"), keep("/b/1")},
		Failure: []evaluate.Op{keep("/a/1"), &evaluate.Txn{Success: []evaluate.Op{keep("/a/2")}}},
	}
	require.False(t, m.Admits(txn, 1))
	r, err := m.Reserve(txn, valueOf)
	require.NoError(t, err)
	_, err = m.Reserve(keep("/a/1"), valueOf)
	require.ErrorIs(t, err, ErrFull)
	_, err = m.Reserve(keep("/b/1"), valueOf)
	require.NoError(t, err)
	r.Release()
	_, err = m.Reserve(keep("/a/1"), valueOf)
	require.NoError(t, err)
}
