package objects_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

// nest wraps content in protobuf fields with the given numbers, the outermost first.
func nest(content []byte, numbers ...protowire.Number) []byte {
	for _, n := range slices.Backward(numbers) {
		content = protowire.AppendBytes(protowire.AppendTag(nil, n, protowire.BytesType), content)
	}
	return content
}

func envelope(t *testing.T, apiVersion, kind string, raw []byte) []byte {
	t.Helper()
	b, err := (&runtime.Unknown{TypeMeta: runtime.TypeMeta{APIVersion: apiVersion, Kind: kind}, Raw: raw}).Marshal()
	require.NoError(t, err)
	return append([]byte("k8s\x00"), b...)
}

// list returns n items, separated by commas. format is applied to each item's index.
func list(format string, n int) string {
	items := make([]string, n)
	for i := range items {
		items[i] = fmt.Sprintf(format, i)
	}
	return strings.Join(items, ",")
}

// TestCostlyValues checks that a small value is refused if processing it would take hours, or gigabytes of
// memory.
func TestCostlyValues(t *testing.T) {
	const (
		spec       = 2
		containers = 2
		overhead   = 32
		mapValue   = 2
	)
	long := strings.Repeat("k", 500_000)
	quantity := func(text string) []byte {
		return envelope(t, "v1", "Pod", nest([]byte(text), spec, overhead, mapValue, 1))
	}
	for name, value := range map[string][]byte{
		"long key":        fmt.Appendf(nil, `{%q:{%s}}`, long, list(`"%d":0`, 50_000)),
		"long item name":  fmt.Appendf(nil, `{"a":[{"name":%q,%s}]}`, long, list(`"%d":0`, 50_000)),
		"deep JSON":       []byte(strings.Repeat(`{"a":`, 5000) + "0" + strings.Repeat("}", 5000)),
		"empty messages":  envelope(t, "v1", "Pod", nest(bytes.Repeat(nest(nil, containers), 700_000), spec)),
		"unknown kind":    envelope(t, "new.k8s.io/v9", "Novelty", nest(bytes.Repeat(nest(nil, 17), 500_000), 1)),
		"huge exponent":   quantity("1e-2000000000"),
		"too many digits": quantity(strings.Repeat("9", 1<<20)),
	} {
		_, err := objects.Decode(value)
		require.ErrorIs(t, err, objects.ErrTooComplex, name)
	}
	for _, text := range []string{"1e-9", "3Ei", "100m"} {
		_, err := objects.Decode(quantity(text))
		require.NoError(t, err, text)
	}

	inner := framed(0, []byte("{}"))
	_, err := objects.Decode(deflated(t, inner, len(inner)))
	require.ErrorContains(t, err, "compressed twice")
	require.Len(t, objects.LastManager(fmt.Appendf(nil, `{"metadata":{"managedFields":[{"manager":%q}]}}`, long)), 128)
}

func TestChangesOfALongList(t *testing.T) {
	with := func(last int) string {
		return fmt.Sprintf(`{"apiVersion":"example.com/v1","kind":"Widget","items":[%s,{"name":"last","n":%d}]}`, list(`{"name":"%d"}`, 80_000), last)
	}
	require.Equal(t, []objects.Change{{Path: "items[last].n", Before: int64(1), After: int64(2)}}, objects.Changes(parse(t, with(1)), parse(t, with(2))))
}
