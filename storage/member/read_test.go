package member_test

import (
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// Read and RangeStream count a range only if it succeeds.
func TestRangeMetricCountsOnlySuccesses(t *testing.T) {
	reg := prometheus.NewRegistry()
	m := start(t, engine.NewMem(), nil, func(cfg *member.Config) { cfg.Registerer = reg })
	defer func() { require.NoError(t, m.Close()) }()
	count := func() (n int) {
		families, err := reg.Gather()
		require.NoError(t, err)
		for _, f := range families {
			if f.GetName() == "etcd_mvcc_range_total" {
				n = int(f.GetMetric()[0].GetCounter().GetValue())
			}
		}
		return n
	}
	for _, c := range []struct {
		revision int64
		succeeds bool
	}{{0, true}, {100, false}} {
		r := &evaluate.Range{Key: []byte("k"), Revision: c.revision}
		_, err := m.Read(t.Context(), r, false, evaluate.TableVersion{})
		require.Equal(t, c.succeeds, err == nil, "%v", err)
		walk := &evaluate.Walk{Take: func(*mvccpb.KeyValue) error { return nil }}
		_, err = m.RangeStream(t.Context(), r, false, evaluate.TableVersion{}, walk)
		require.Equal(t, c.succeeds, err == nil, "%v", err)
		require.Equal(t, 2, count())
	}
}
