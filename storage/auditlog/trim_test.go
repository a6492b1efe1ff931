package auditlog

import (
	"crypto/rand"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// writeMinutes advances the clock minute by minute, and writes a request for key in each minute. A request takes 10 KB,
// and as much again in the outbox.
func writeMinutes(l *Log, now *clock.Manual, key string, minutes int) {
	for range minutes {
		now.Advance(time.Minute)
		var name string
		for len(name) < 10_000 {
			name += rand.Text() // Random names do not compress.
		}
		l.Add(request(key, name, now.Now(), 0))
		l.writeQueue()
	}
}

// A process can stop after a trim has deleted rows, and before their space is freed. The next trim must not delete
// other requests to make up for that space.
func TestTrimAfterInterruptedTrim(t *testing.T) {
	cfg, now := testConfig()
	cfg.MaxBytes = 200_000
	l, err := open(cfg)
	require.NoError(t, err)
	writeMinutes(l, now, secret, 30)
	now.Advance(2 * time.Hour)
	writeMinutes(l, now, pod, 1)
	require.NoError(t, l.db.Flush())
	expired := []byte("/registry/secrets/")
	require.NoError(t, l.db.DeleteRange(engine.AppendPrefix(minuteKey(expired, 0)), tableBounds(tableRequests).UpperBound, engine.Sync))
	require.NoError(t, l.db.DeleteRange(numberKey(tableOutbox, 0), numberKey(tableOutbox, l.sequence), engine.Sync))
	require.NoError(t, l.Close())

	l = openIdle(t, cfg)
	require.NoError(t, l.trim(t.Context()))
	require.Zero(t, l.floor.Load())
	require.Len(t, usersAt(t, l, pod, now.Now()), 1)
	require.LessOrEqual(t, testutil.ToFloat64(cfg.Metrics.diskBytes), float64(cfg.MaxBytes))
}

// A log that is a little too large loses only its oldest requests, however the requests are spread over time.
func TestTrimAfterBurst(t *testing.T) {
	cfg, now := testConfig()
	cfg.MaxBytes = 350_000
	l := openIdle(t, cfg)
	writeMinutes(l, now, pod, 20)
	middle := now.Now()
	writeMinutes(l, now, pod, 19)
	now.Advance(20 * time.Hour)
	writeMinutes(l, now, pod, 1)
	require.NoError(t, l.trim(t.Context()))
	require.Positive(t, l.floor.Load())
	require.Len(t, usersAt(t, l, pod, middle), 1)
	require.LessOrEqual(t, testutil.ToFloat64(cfg.Metrics.diskBytes), float64(cfg.MaxBytes))
}
