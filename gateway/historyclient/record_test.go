package historyclient_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
)

// A version after a gap in the history must not be credited with the changes of the missing versions.
func TestDescribeAfterGap(t *testing.T) {
	var d historyclient.Describer
	for i, tc := range []struct {
		create, version int64
		want            string
	}{
		{2, 1, "created"},
		{2, 2, "data.a: 0 → 1"},
		{2, 4, "the previous version is unknown"},
		{2, 5, "data.a: 2 → 3"},
		{9, 2, "the previous version is unknown"},
	} {
		value := fmt.Appendf(nil, `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"c"},"data":{"a":%d}}`, i)
		r := d.Describe(&historypb.Version{Key: []byte("k"), Value: value, CreateRevision: tc.create, Version: tc.version})
		require.Contains(t, r.Summary(), tc.want, "version %d", i)
	}
}

// The store may hold the Secrets of several clusters, each below its own --etcd-prefix.
func TestExcerptHidesSecrets(t *testing.T) {
	d := historyclient.Describer{Prefix: "/registry", Excerpt: func(value []byte) string { return string(value) }}
	for key, want := range map[string]string{
		"/registry/secrets/shop/s": "no object", "/other/secrets/shop/s": "no object", "/registry/configmaps/secrets/c": "hunter2",
	} {
		require.Equal(t, want, d.Describe(&historypb.Version{Key: []byte(key), Value: []byte("hunter2")}).Note, key)
	}
}

// Lists of changes hide status-only changes. They must not hide a write that empties a value.
func TestEmptiedValue(t *testing.T) {
	d := historyclient.Describer{Prefix: "/registry", Excerpt: func(value []byte) string { return string(value) }}
	d.Describe(&historypb.Version{Key: []byte("k"), Value: []byte("v"), CreateRevision: 2, Version: 1})
	require.False(t, d.Describe(&historypb.Version{Key: []byte("k"), CreateRevision: 2, Version: 2}).OnlyStatus())
}

// Lists of changes must not hide a write that changes only a field of a newer Kubernetes.
func TestChangeOfUnknownField(t *testing.T) {
	var d historyclient.Describer
	describe := func(version int64, text string) *historyclient.Record {
		raw := protowire.AppendString(protowire.AppendTag(nil, 99, protowire.BytesType), text)
		value, err := (&runtime.Unknown{TypeMeta: runtime.TypeMeta{APIVersion: "v1", Kind: "ConfigMap"}, Raw: raw}).Marshal()
		require.NoError(t, err)
		return d.Describe(&historypb.Version{Key: []byte("k"), Value: append([]byte("k8s\x00"), value...), Version: version})
	}
	describe(1, "old")
	r := describe(2, "new")
	require.Equal(t, "changed: may differ in fields that this binary does not know", r.Summary())
	require.False(t, r.OnlyStatus())
	require.Equal(t, "unchanged", describe(3, "new").Summary())
}

// A write that changes both the status and a field of a newer Kubernetes is not status-only.
func TestChangeOfStatusAndUnknownField(t *testing.T) {
	var d historyclient.Describer
	describe := func(version int64, text, phase string) *historyclient.Record {
		raw, err := (&corev1.Pod{Status: corev1.PodStatus{Phase: corev1.PodPhase(phase)}}).Marshal()
		require.NoError(t, err)
		raw = protowire.AppendString(protowire.AppendTag(raw, 99, protowire.BytesType), text)
		value, err := (&runtime.Unknown{TypeMeta: runtime.TypeMeta{APIVersion: "v1", Kind: "Pod"}, Raw: raw}).Marshal()
		require.NoError(t, err)
		return d.Describe(&historypb.Version{Key: []byte("k"), Value: append([]byte("k8s\x00"), value...), Version: version})
	}
	describe(1, "old", "Pending")
	r := describe(2, "new", "Running")
	require.False(t, r.OnlyStatus())
	require.Equal(t, "changed: may differ in fields that this binary does not know", r.Summary())
	require.True(t, describe(3, "new", "Failed").OnlyStatus())
}
