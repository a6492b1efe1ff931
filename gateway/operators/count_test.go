package operators

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// storedVersions is a Source with a fixed list of versions and a compacted revision.
type storedVersions struct {
	Source
	all       []mvcc.Version
	compacted int64
	// scanCount records how many times EachVersion was called.
	scanCount int
	// atEnd, if set, runs at the end of EachVersion and supplies its error.
	atEnd func() error
}

func (s *storedVersions) Compacted() int64 { return s.compacted }

// EachVersion implements Source. It zeroes the buffers that it passed to fn, to catch callers that keep them.
func (s *storedVersions) EachVersion(ctx context.Context, fn func(*mvcc.Version) error) error {
	s.scanCount++
	if ctx.Err() != nil {
		return ctx.Err()
	}
	for _, v := range s.all {
		v.Key = append([]byte(nil), v.Key...)
		v.Value = append([]byte(nil), v.Value...)
		if err := fn(&v); err != nil {
			return err
		}
		clear(v.Key)
		clear(v.Value)
	}
	if s.atEnd != nil {
		return s.atEnd()
	}
	return nil
}

// TestCount counts keys after a compaction at revision 10. It covers every state that a key can then be in.
func TestCount(t *testing.T) {
	const by = `{"metadata":{"managedFields":[{"manager":"m"}]}}`
	version := func(key string, rev int64, value string) mvcc.Version {
		return mvcc.Version{Rev: mvcc.Revision{Main: rev}, Key: []byte(key), Value: []byte(value), Tombstone: value == ""}
	}
	source := &storedVersions{compacted: 10, all: []mvcc.Version{
		version("/registry/configmaps/a/changed", 12, "new"), version("/registry/configmaps/a/changed", 11, "old"), version("/registry/configmaps/a/changed", 5, "older"),
		version("/registry/configmaps/a/freed", 9, "now"), version("/registry/configmaps/a/freed", 8, "no more"),
		version("/registry/configmaps/b/gone", 13, ""), version("/registry/configmaps/b/gone", 4, by),
		version("/registry/configmaps/b/same", 14, by), version("/registry/configmaps/b/same", 3, by),
		version("/registry/secrets/a/forgotten", 7, ""), version("/registry/secrets/a/forgotten", 6, "no more"),
	}}
	routes, err := route.Parse("", "/registry")
	require.NoError(t, err)
	c := &counter{lifetime: t.Context(), source: source, routes: routes, planes: route.NewPlanes("/registry"), clock: clock.NewManual(time.Unix(1, 0))}
	all, err := c.load(t.Context())
	require.NoError(t, err)
	require.Len(t, all, 1, "all versions of secrets are compacted")
	got, ok := all[0].(*v1alpha1.StoredResource)
	require.True(t, ok)
	require.Equal(t, "configmaps", got.Name)
	changed := int64(len("/registry/configmaps/a/changed"))
	freed := int64(len("/registry/configmaps/a/freed"))
	gone := int64(len("/registry/configmaps/b/gone"))
	same := int64(len("/registry/configmaps/b/same"))
	value := int64(len(by))
	require.Equal(t, v1alpha1.StoredResourceStatus{
		Group: route.CoreName, Keys: 3, Bytes: changed + 3 + freed + 3 + same + value,
		HistoryBytes: changed + 3 + changed + 5 + gone + value + same + value, HistorySince: 11,
		Writes: 4, NoOpWrites: 1, CountedAt: got.Status.CountedAt,
		Namespaces: []v1alpha1.Share{
			{Name: "b", Keys: 1, Bytes: same + value, Writes: 2}, {Name: "a", Keys: 2, Bytes: changed + 3 + freed + 3, Writes: 2},
		},
		FieldManagers: []v1alpha1.Share{{Name: "m", Keys: 1, Bytes: same + value, Writes: 1}},
	}, got.Status)
}

// Counting continues after its caller has cancelled, and the next caller gets the result.
func TestCountOutlivesItsCaller(t *testing.T) {
	source := &storedVersions{all: []mvcc.Version{{Rev: mvcc.Revision{Main: 2}, Key: []byte("/registry/pods/a/b")}}}
	c := &counter{lifetime: t.Context(), source: source, routes: route.CoreOnly(), planes: route.NewPlanes("/registry"), clock: clock.NewManual(time.Unix(1, 0))}
	left, cancel := context.WithCancel(t.Context())
	cancel()
	_, _ = c.load(left)
	all, err := c.load(t.Context())
	require.NoError(t, err)
	require.Len(t, all, 1)
	require.Equal(t, 1, source.scanCount)
}

// If a scan of the store fails, the counter caches the error for a while. Otherwise one damaged row would make every
// request scan the store again.
func TestFailedCountIsCached(t *testing.T) {
	clk := clock.NewManual(time.Unix(1, 0))
	source := &storedVersions{atEnd: func() error {
		clk.Advance(time.Second)
		return io.ErrUnexpectedEOF
	}}
	c := &counter{lifetime: t.Context(), source: source, routes: route.CoreOnly(), planes: route.NewPlanes("/registry"), clock: clk}
	for range 2 {
		_, err := c.load(t.Context())
		require.ErrorIs(t, err, io.ErrUnexpectedEOF)
	}
	require.Equal(t, 1, source.scanCount)

	source.atEnd = nil
	clk.Advance(countIntervalFactor * time.Second)
	for range 2 {
		_, err := c.load(t.Context())
		require.NoError(t, err)
	}
	require.Equal(t, 2, source.scanCount)
}
