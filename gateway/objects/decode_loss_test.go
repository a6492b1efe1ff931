package objects_test

import (
	"bytes"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/randfill"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

// storedWith returns a stored object that contains only the given text. numbers is the path of protobuf field numbers
// that leads to the text.
func storedWith(tb testing.TB, apiVersion, kind, text string, numbers ...protowire.Number) []byte {
	tb.Helper()
	envelope := runtime.Unknown{TypeMeta: runtime.TypeMeta{APIVersion: apiVersion, Kind: kind}, Raw: []byte(text)}
	for i := len(numbers) - 1; i >= 0; i-- {
		envelope.Raw = protowire.AppendBytes(protowire.AppendTag(nil, numbers[i], protowire.BytesType), envelope.Raw)
	}
	encoded, err := envelope.Marshal()
	require.NoError(tb, err)
	return append([]byte("k8s\x00"), encoded...)
}

func TestLosses(t *testing.T) {
	newer := storedWith(t, "v1", "Pod", "Isolated", 2, 99)
	for name, c := range map[string]struct {
		value []byte
		want  string
	}{
		"in the spec":     {newer, "field 99 of spec"},
		"compressed":      {deflated(t, newer, len(newer)), "field 99 of spec"},
		"at the top":      {storedWith(t, "v1", "ConfigMap", "x", 99), "field 99 of ConfigMap"},
		"an empty struct": {storedWith(t, "v1", "Pod", "", 2, 1, 2, 99), "field 99 of spec.volumes"},
		"in a list":       {storedWith(t, "batch/v1", "CronJob", "x", 2, 5, 2, 11, 1, 99), "field 99 of spec.jobTemplate.spec.podFailurePolicy.rules"},
		"no text":         {storedWith(t, "v1", "ConfigMap", "\xff", 2, 2), "data is not UTF-8"},
		"bytes":           {value: storedWith(t, "v1", "Secret", "\xff", 2, 2)},
		"in the status":   {value: storedWith(t, "v1", "Pod", "x", 3, 99)},
		"of 1.24":         {value: storedWith(t, "v1", "Pod", "", 1, 15)},
	} {
		_, err := objects.Decode(c.value)
		require.NoError(t, err, name)
		losses := objects.Losses(c.value)
		if c.want == "" {
			require.Empty(t, losses, name)
			continue
		}
		require.Len(t, losses, 1, name)
		require.Contains(t, losses[0].Reason, c.want, name)
	}
	require.NotEqual(t, objects.Losses(newer), objects.Losses(storedWith(t, "v1", "Pod", "Default", 2, 99)))
}

// TestNoLosses encodes a fully populated object of each known kind. Losses must report that decoding drops none of the
// fields.
func TestNoLosses(t *testing.T) {
	checked := 0
	for kind, typ := range scheme.Scheme.AllKnownTypes() {
		if _, ok := typ.FieldByName("ObjectMeta"); !ok {
			continue
		}
		obj, err := scheme.Scheme.New(kind)
		require.NoError(t, err)
		randfill.NewWithSeed(1).NilChance(0).NumElements(1, 1).Funcs(func(*runtime.RawExtension, randfill.Continue) {}).Fill(obj)
		require.False(t, reflect.ValueOf(obj).Elem().IsZero())
		obj.GetObjectKind().SetGroupVersionKind(kind)
		var value bytes.Buffer
		require.NoError(t, protobuf.NewSerializer(scheme.Scheme, scheme.Scheme).Encode(obj, &value))
		require.Empty(t, objects.Losses(value.Bytes()), kind)
		checked++
	}
	require.Greater(t, checked, 100)
}

// A null in a custom resource is kept, because Helm uses it to remove a chart's default.
func TestNullIsAValue(t *testing.T) {
	obj := objects.Manifest(parse(t, `{"apiVersion":"example.com/v1","kind":"Release","metadata":{"name":"r"},"spec":{"limits":null}}`))
	require.Equal(t, map[string]any{"limits": nil}, obj.Object["spec"])
}
