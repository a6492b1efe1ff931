package service

import (
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

func TestFailedCopiesAreThrottled(t *testing.T) {
	var log strings.Builder
	clk := clock.NewManual(time.Unix(1, 0))
	base := &Base{Log: slog.New(slog.NewTextHandler(&log, nil)), Clock: clk}
	for range 100 {
		base.CopyFailed("backup", slog.Int("bytes_sent", 0), io.ErrClosedPipe)
	}
	clk.Advance(time.Second)
	base.CopyFailed("snapshot", slog.Int("bytes_left", 1), io.ErrClosedPipe)
	require.Regexp(t, `^.*kind=backup.*suppressed=0\n.*kind=snapshot.*suppressed=99\n$`, log.String())
}
