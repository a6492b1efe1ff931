package member

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/route"
)

func TestHeldResourcesAreBounded(t *testing.T) {
	var log bytes.Buffer
	h := newHeldWrites(&Config{
		Planes: route.NewPlanes(route.DefaultEtcdPrefix), Clock: clock.NewManual(time.Unix(0, 0)), Logger: slog.New(slog.NewTextHandler(&log, nil)),
	})
	hold := func(key string) { h.add("core", &evaluate.Put{Key: []byte(key)}, 1, time.Second) }
	hold("/registry/\xff/a")
	hold("outside")
	require.InDelta(t, 2, testutil.ToFloat64(h.seconds.WithLabelValues(otherResource)), 0)
	require.Equal(t, 1, strings.Count(log.String(), "\n"), "the log is not throttled")
	hold("/registry/minions/a")
	require.InDelta(t, 1, testutil.ToFloat64(h.seconds.WithLabelValues("nodes")), 0)
	for i := range 2 * maxHeldResources {
		hold(fmt.Sprintf("/registry/example.com/r%d/a", i))
	}
	require.Equal(t, maxHeldResources, testutil.CollectAndCount(h.seconds))
}
