package backupclient

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// If the last segment before a shutdown cannot be stored, the log must say so.
func TestLastSegmentFails(t *testing.T) {
	var log strings.Builder
	f := NewFollower(FollowConfig{
		Dial:     func() (dial.Config, error) { return dial.Config{}, errors.New("no certificate") },
		Interval: time.Hour, Clock: clock.Real{}, Logger: slog.New(slog.NewTextHandler(&log, nil)), Registerer: prometheus.NewRegistry(),
	})
	f.next = &position{}
	stopped, stop := context.WithCancel(t.Context())
	stop()
	(&segmenter{Follower: f}).run(stopped)
	require.Contains(t, log.String(), "no certificate")
}
