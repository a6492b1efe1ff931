package objects_test

import (
	"bytes"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/runtime/serializer/cbor/direct"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

// shapes returns values with n parts each, whose parts are as small as their encoding allows.
func shapes(t *testing.T, n int) map[string][]byte {
	t.Helper()
	items := func(item string) []byte {
		return fmt.Appendf(nil, `{"kind":"Thing","metadata":{"managedFields":[%s%s]}}`, strings.Repeat(item+",", n), item)
	}
	cborItems := make([]any, n)
	for i := range cborItems {
		cborItems[i] = map[string]any{"": nil}
	}
	cbor, err := direct.Marshal(map[string]any{"kind": "Thing", "items": cborItems})
	require.NoError(t, err)
	return map[string][]byte{
		"numbers":      items("0"),
		"empty lists":  items("[]"),
		"empty maps":   items("{}"),
		"nested maps":  items(`{"":{"":{"":0}}}`),
		"labels":       fmt.Appendf(nil, `{"kind":"Thing","metadata":{"labels":{%s}}}`, list(`"%d":""`, n)),
		"CBOR":         append([]byte("\xd9\xd9\xf7"), cbor...),
		"containers":   envelope(t, "v1", "Pod", nest(bytes.Repeat(nest(nil, 2), min(n, 150_000)), 2)),
		"finalizers":   envelope(t, "new.k8s.io/v9", "Novelty", nest(bytes.Repeat(nest(nil, 14), n), 1)),
		"packed":       envelope(t, "v1", "Pod", nest(make([]byte, n), 2, 14, 4)),
		"JSON in it":   envelope(t, "v1", "Pod", nest(items(`{"":0}`), 1, 17, 7, 1)),
		"many escapes": envelope(t, "v1", "ConfigMap", nest(bytes.Repeat([]byte{1}, 2*n), 2, 2)),
	}
}

// measure returns the bytes that fn allocates, and those that its result keeps.
func measure(fn func() any) (allocated, kept int) {
	var before, after runtime.MemStats
	runtime.GC()
	runtime.GC() // The second one empties the pools.
	runtime.ReadMemStats(&before)
	result := fn()
	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&after)
	runtime.KeepAlive(result)
	return int(after.TotalAlloc - before.TotalAlloc), int(after.HeapAlloc) - int(before.HeapAlloc)
}

func TestCostCoversTheDecodedObject(t *testing.T) {
	for name, value := range shapes(t, 10_000) {
		allocated, kept := measure(func() any {
			obj, _ := objects.DecodeLimited(value)
			require.NotNil(t, obj, name)
			return obj
		})
		t.Logf("%s: %d bytes cost %d, allocate %d, and keep %d", name, len(value), objects.Cost(value), allocated, kept)
		require.Less(t, kept, objects.Cost(value), name)
		require.Less(t, allocated, 5*objects.Cost(value), name)
	}
}

func TestCostlyValuesAreNotDecoded(t *testing.T) {
	for name, value := range shapes(t, 1_000_000) {
		allocated, _ := measure(func() any {
			_, err := objects.DecodeLimited(value)
			require.ErrorIs(t, err, objects.ErrTooComplex, name)
			objects.MetadataOf(value)
			return objects.LastManager(value)
		})
		require.Less(t, allocated, 4*len(value)+1<<20, name)
	}
}

// Texts copies only parts of the objects, and must not change the rest.
func TestTextsChangeNoObject(t *testing.T) {
	const secret = `{"apiVersion":"v1","kind":"Secret","data":{"a":"%s"},"stringData":{"b":"c"},"metadata":{"managedFields":[],` +
		`"annotations":{"kubectl.kubernetes.io/last-applied-configuration":"x","original":"y"}}}`
	before := parse(t, fmt.Sprintf(secret, "b2xk"))
	after := parse(t, fmt.Sprintf(secret, "bmV3"))
	a, b, _, err := objects.Texts(before, after, false, 1000)
	require.NoError(t, err)
	require.Contains(t, string(a), "(before)")
	require.Contains(t, string(b), "(after)")
	require.Equal(t, parse(t, fmt.Sprintf(secret, "b2xk")), before)
	require.Equal(t, parse(t, fmt.Sprintf(secret, "bmV3")), after)
}

func FuzzDecodeLimited(f *testing.F) {
	for _, seed := range []string{`{"a":["\\",{}]}`, "\xd9\xd9\xf7\xbf\x7b\xff", "k8s\x00\x0a\x09\x0a\x02v1\x12\x03Pod\x12\x02\x0a\x00"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, value []byte) {
		require.GreaterOrEqual(t, objects.Cost(value), 0)
		if got, _ := objects.DecodeLimited(value); got != nil {
			want, _ := objects.Decode(value)
			require.Equal(t, want.GetKind(), got.GetKind())
		}
	})
}
