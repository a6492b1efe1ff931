package objects_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/runtime/serializer/cbor/direct"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

// withManagedFields returns a JSON object with the given field managers. "one@10" stands for a manager named "one" that
// wrote at 00:00:10.
func withManagedFields(kind string, managers ...string) string {
	var entries []string
	for _, m := range managers {
		name, second, _ := strings.Cut(m, "@")
		entries = append(entries, fmt.Sprintf(`{"manager":%q,"operation":"Update","time":"2026-01-02T00:00:%sZ"}`, name, second))
	}
	return fmt.Sprintf(`%s,"metadata":{"name":"n","labels":{"a":"b"},"managedFields":[%s]}}`, strings.TrimSuffix(kind, "}"), strings.Join(entries, ","))
}

func TestLastManager(t *testing.T) {
	const (
		configMap = `{"apiVersion":"v1","kind":"ConfigMap"}`
		widget    = `{"apiVersion":"example.com/v1","kind":"Widget"}`
	)
	three := stored(t, withManagedFields(configMap, "one@10", "two@30", "three@20"))
	var fields map[string]any
	require.NoError(t, json.Unmarshal([]byte(withManagedFields(widget, "one@30", "two@10")), &fields))
	cbor, err := direct.Marshal(fields)
	require.NoError(t, err)
	cbor = append([]byte("\xd9\xd9\xf7"), strings.TrimPrefix(string(cbor), "\xd9\xd9\xf7")...)
	for _, c := range []struct {
		value []byte
		want  string
	}{
		{stored(t, withManagedFields(configMap)), ""},
		{stored(t, withManagedFields(configMap, "one@10")), "one"},
		{three, "two"},
		{framed(0, three), "two"},
		{deflated(t, three, len(three)), "two"},
		{deflated(t, three, len(three)-1), ""},
		{[]byte(withManagedFields(widget, "b@20", "a@10")), "b"},
		{stored(t, withManagedFields(configMap, "one@10", "before-first-apply@10")), "one"},
		{[]byte(withManagedFields(widget, "one@10", "before-first-apply@10")), "one"},
		{[]byte(`{"metadata":{"managedFields":[{"manager":"a"},{"manager":"b"}]}}`), "b"},
		{[]byte(`{"data":{"a":"\ud800","a":"` + "\xff" + `"},"metadata":{"managedFields":[{"manager":"a","manager":"b"}]}}`), "b"},
		{cbor, "one"},
		{deflated(t, cbor, len(cbor)), "one"},
		{[]byte(`{"metadata":{}}`), ""},
		{[]byte("k8s:enc:aescbc:v1:key:xyz"), ""},
		{[]byte("text"), ""},
		{nil, ""},
	} {
		require.Equal(t, c.want, objects.LastManager(c.value), "%q", c.value)
	}
}

func FuzzLastManager(f *testing.F) {
	value := stored(f, withManagedFields(`{"apiVersion":"v1","kind":"ConfigMap"}`, "one@10", "two@30"))
	f.Add(value)
	f.Add(deflated(f, value, len(value)))
	f.Add([]byte(`{"metadata":{"managedFields":[{"manager":"b"}]}}`))
	f.Add([]byte("\xd9\xd9\xf7\xa1\x61a\x01"))
	f.Fuzz(func(t *testing.T, value []byte) {
		if name := objects.LastManager(value); len(value) > 0 && value[0] != 0 && len(name) > len(value)*3 {
			t.Errorf("%q is not in %q", name, value)
		}
	})
}

// BenchmarkCustomResource reads the metadata of a JSON object of 10 KB. The usage report and searches do that for each object.
func BenchmarkCustomResource(b *testing.B) {
	head := withManagedFields(`{"apiVersion":"example.com/v1","kind":"Widget"}`, "one@10", "two@30")
	rules := strings.Repeat(`{"host":"shop.example.com","port":8080,"paths":["/a","/b"]},`, 170)
	value := []byte(strings.TrimSuffix(head, "}") + `,"spec":{"rules":[` + rules + `{}]}}`)
	b.Run("LastManager", func(b *testing.B) {
		for b.Loop() {
			require.Equal(b, "two", objects.LastManager(value))
		}
	})
	b.Run("MetadataOf", func(b *testing.B) {
		for b.Loop() {
			metadata, _ := objects.MetadataOf(value)
			require.Equal(b, "Widget", metadata.Kind)
		}
	})
}
