package historycmd

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/pkg/testing/stored"
)

// If a diff cannot compare the objects in full, its output warns that they may differ.
func TestDiffOfUnknownKind(t *testing.T) {
	diff := func(store func(value []byte) []byte) string {
		version := func(data string) *historypb.Version {
			value := stored.Encode(t, `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"c"},"data":{"k":"`+data+`"}}`)
			return &historypb.Version{Key: []byte("c"), Revision: 2, Value: store(value)}
		}
		var out strings.Builder
		d := differ{reader: &historyReader{head: &historypb.Head{From: 2, To: 3}}, out: &out}
		require.NoError(t, d.show(version("old"), version("new"), func(...*unstructured.Unstructured) bool { return true }))
		return out.String()
	}
	require.NotContains(t, diff(slices.Clone), "may differ")
	require.Contains(t, diff(func(value []byte) []byte { return stored.WithUnknownKind(t, value) }), "may differ")
}

// A diff gives one reason for each version that cannot be decoded.
func TestDiffOfUndecodableVersions(t *testing.T) {
	diff := func(before, after string) string {
		var out strings.Builder
		d := differ{reader: &historyReader{head: &historypb.Head{}}, out: &out}
		require.NoError(t, d.show(&historypb.Version{Value: []byte(before)}, &historypb.Version{Key: []byte("c"), Value: []byte(after)}, nil))
		return out.String()
	}
	const good = `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"c"}}`
	_, reason := decodeVersion(&historypb.Version{Value: []byte("junk")})
	require.Equal(t, "c differs: "+reason+"\n", diff(good, "junk"))
	require.Equal(t, "c differs: "+reason+", "+reason+"\n", diff("junk", "junk2"))
	require.Equal(t, "c differs: "+reason+"\n", diff("junk", good))
}
