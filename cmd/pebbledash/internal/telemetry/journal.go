package telemetry

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"

	"github.com/coreos/go-systemd/v22/journal"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
)

// journalHandler sends log lines to systemd's journal, with the same fields as etcd: PRIORITY, PACKAGE and
// SYSLOG_IDENTIFIER.
type journalHandler struct {
	// formatter writes each log record to the journalWriter's line buffer.
	formatter slog.Handler
	shared    *journalWriter
}

type journalWriter struct {
	queue *logQueue
	send  func(message string, p journal.Priority, vars map[string]string) error
	// fallback receives the lines that cannot be sent to the journal.
	fallback io.Writer
	name     string

	// mu guards the line buffer, and keeps the log lines in order. logQueue.mu may be taken while mu is held.
	mu   sync.Mutex
	line bytes.Buffer
}

// newJournalHandler returns a handler that writes to the systemd journal. If the journal fails later, the handler uses
// the fallback writer.
func newJournalHandler(cfg options.LogConfig, queue *logQueue, fallback io.Writer) (*journalHandler, error) {
	if !journal.Enabled() {
		return nil, errors.New("cannot use --log-outputs=systemd/journal: the systemd journal is not available")
	}
	return journalTo(cfg, queue, journal.Send, fallback), nil
}

func journalTo(
	cfg options.LogConfig, queue *logQueue, send func(string, journal.Priority, map[string]string) error, fallback io.Writer,
) *journalHandler {
	shared := &journalWriter{queue: queue, send: send, fallback: fallback, name: filepath.Base(os.Args[0])}
	return &journalHandler{formatter: newHandler(cfg, &shared.line), shared: shared}
}

// Enabled implements slog.Handler.
func (h *journalHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return h.formatter.Enabled(ctx, level)
}

// Handle implements slog.Handler.
func (h *journalHandler) Handle(ctx context.Context, r slog.Record) error {
	w := h.shared
	w.mu.Lock()
	defer w.mu.Unlock()
	w.line.Reset()
	if err := h.formatter.Handle(ctx, r); err != nil {
		return err
	}
	vars := map[string]string{"SYSLOG_IDENTIFIER": w.name}
	if frame, _ := runtime.CallersFrames([]uintptr{r.PC}).Next(); frame.File != "" {
		vars["PACKAGE"] = filepath.Base(filepath.Dir(frame.File))
	}
	line := w.line.String()
	p := priority(r.Level)
	w.queue.add(len(line), func() {
		if w.send(strings.TrimSuffix(line, "\n"), p, vars) != nil {
			_, _ = io.WriteString(w.fallback, line)
		}
	})
	return nil
}

func priority(level slog.Level) journal.Priority {
	switch {
	case level < slog.LevelInfo:
		return journal.PriDebug
	case level < slog.LevelWarn:
		return journal.PriInfo
	case level < slog.LevelError:
		return journal.PriWarning
	default:
		return journal.PriErr
	}
}

// WithAttrs implements slog.Handler.
func (h *journalHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &journalHandler{formatter: h.formatter.WithAttrs(attrs), shared: h.shared}
}

// WithGroup implements slog.Handler.
func (h *journalHandler) WithGroup(name string) slog.Handler {
	return &journalHandler{formatter: h.formatter.WithGroup(name), shared: h.shared}
}
