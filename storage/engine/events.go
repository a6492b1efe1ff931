package engine

import (
	"fmt"
	"log/slog"
	"runtime"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// maxBackgroundErrors is how many flushes and LSM compactions may fail in a row before the database fails. Without this
// limit, Pebble would retry forever in a tight loop (pebblefaults.TestFailedFlushSpins).
const maxBackgroundErrors = 10

func listener(cfg Config) *pebble.EventListener {
	var failures atomic.Int64
	var loggingSlowDisk atomic.Bool
	if cfg.Clock == nil {
		cfg.Clock = clock.Real{}
	}
	return &pebble.EventListener{
		BackgroundError: func(err error) {
			// Pebble retries a failed write without a pause, so log only the first of a series of failures.
			switch failures.Add(1) {
			case 1:
				cfg.Logger.Error("a background write to the database failed; retrying", "dir", cfg.Dir, "error", err.Error())
			case maxBackgroundErrors:
				cfg.Fatal(fmt.Errorf("engine: background writes to %s keep failing: %w", cfg.Dir, err))
			}
		},
		DataCorruption: func(info pebble.DataCorruptionInfo) {
			cfg.Fatal(corruptionError(info))
		},
		DiskSlow: func(info pebble.DiskSlowInfo) {
			cfg.Stalls.SlowDisk()
			// Pebble forbids blocking here, so log in the background, one message at a time.
			if loggingSlowDisk.CompareAndSwap(false, true) {
				go func() {
					defer loggingSlowDisk.Store(false)
					cfg.Logger.Warn("disk is slow", "path", info.Path, "operation", info.OpType.String(), "took", info.Duration)
				}()
			}
		},
		WriteStallBegin: func(info pebble.WriteStallBeginInfo) {
			cfg.Stalls.begin(cfg.Clock)
			cfg.Logger.Warn("writes are stalled until the database has flushed", "dir", cfg.Dir, "reason", info.Reason)
		},
		WriteStallEnd: cfg.Stalls.end,
		FlushEnd: func(info pebble.FlushInfo) {
			if info.Err != nil {
				return
			}
			failures.Store(0)
			if cfg.OnFlush != nil {
				cfg.OnFlush()
			}
		},
	}
}

func corruptionError(info pebble.DataCorruptionInfo) error {
	return &FileError{Path: info.Path, Err: fmt.Errorf("corrupt data: %w", info.Details)}
}

// logger adapts Pebble's logging to slog. Pebble reports a failed commit through Fatalf, which must
// not return.
type logger struct {
	log   *slog.Logger
	fatal func(error)
}

func (l logger) Infof(format string, args ...any) {
	l.log.Debug("pebble", "message", fmt.Sprintf(format, args...))
}

func (l logger) Errorf(format string, args ...any) {
	l.log.Error("pebble", "message", fmt.Sprintf(format, args...))
}

func (l logger) Fatalf(format string, args ...any) {
	err := &failure{message: fmt.Sprintf("engine: "+format, args...)}
	for _, arg := range args {
		if cause, ok := arg.(error); ok {
			err.cause = cause
		}
	}
	l.fatal(err)
	runtime.Goexit()
}

// failure is a fatal message from Pebble, with the error that caused it.
type failure struct {
	message string
	cause   error
}

func (f *failure) Error() string { return f.message }

func (f *failure) Unwrap() error { return f.cause }
