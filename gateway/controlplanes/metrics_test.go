package controlplanes

import (
	"fmt"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/route"
)

func TestSeriesAreBounded(t *testing.T) {
	m := NewMeter(route.NewPlanes("/*"), nil, nil)
	for i := range maxReported + 50 {
		m.count([]*mvccpb.Event{{Kv: &mvccpb.KeyValue{Key: fmt.Appendf(nil, "/t%03d/pods/p", i), Value: make([]byte, i)}}})
	}
	reg := prometheus.NewPedanticRegistry()
	reg.MustRegister(m)
	families, err := reg.Gather()
	require.NoError(t, err)
	require.Len(t, families[0].Metric, maxReported)
	require.Equal(t, "/t050", families[0].Metric[0].Label[0].GetValue(), "the smallest are left out")
}
