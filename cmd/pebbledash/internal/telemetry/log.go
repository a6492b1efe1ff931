package telemetry

import (
	"io"
	"log/slog"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// Log is a logger with its open outputs.
type Log struct {
	Logger *slog.Logger

	queue *logQueue
	files io.Closer
}

// OpenLog opens the outputs that cfg names. The clock measures how long callers wait while an output is blocked.
func OpenLog(cfg options.LogConfig, c clock.Clock, stdout, stderr io.Writer) (*Log, error) {
	queue := &logQueue{clock: c}
	logger, files, err := newLogger(cfg, queue, stdout, stderr)
	if err != nil {
		return nil, err
	}
	return &Log{Logger: logger, queue: queue, files: files}, nil
}

// Register adds the metrics of the queued and dropped lines.
func (l *Log) Register(reg prometheus.Registerer) { l.queue.register(reg) }

// Close writes the queued lines and closes the outputs. It gives up if an output is blocked.
func (l *Log) Close() error { return l.queue.close(l.files.Close) }
