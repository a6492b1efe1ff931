package telemetry

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"gopkg.in/natefinch/lumberjack.v2"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
)

// newLogger returns the logger and its open files. All writes go through queue.
func newLogger(cfg options.LogConfig, queue *logQueue, stdout, stderr io.Writer) (*slog.Logger, io.Closer, error) {
	if slices.Contains(cfg.Outputs, options.LogOutputJournal) {
		h, err := newJournalHandler(cfg, queue, stderr)
		return queue.newLogger(h), closers{}, err
	}
	var writers []io.Writer
	var files closers
	for _, output := range cfg.Outputs {
		switch output {
		case "stderr":
			writers = append(writers, stderr)
		case "stdout":
			writers = append(writers, stdout)
		default:
			f, err := os.OpenFile(output, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
			if err != nil {
				return nil, nil, errors.Join(fmt.Errorf("cannot open log: %w", err), files.Close())
			}
			if cfg.Rotation != nil {
				// The rotating writer opens the file on its first write. f was opened only to detect a bad path at
				// startup.
				r := newRotatingLog(output, cfg.Rotation)
				files = append(files, f, r)
				writers = append(writers, r)
				break
			}
			files = append(files, f)
			writers = append(writers, f)
		}
	}
	return queue.newLogger(newHandler(cfg, logOutputs{queue, writers})), files, nil
}

// logOutputs writes each line to all writers, through the queue.
type logOutputs struct {
	queue   *logQueue
	writers []io.Writer
}

func (o logOutputs) Write(line []byte) (int, error) {
	line = bytes.Clone(line)
	o.queue.add(len(line), func() {
		for _, w := range o.writers {
			_, _ = w.Write(line) // A full disk must not silence the other outputs.
		}
	})
	return len(line), nil
}

// newHandler returns a handler that writes each log line to w in a single Write.
func newHandler(cfg options.LogConfig, w io.Writer) slog.Handler {
	if cfg.JSON {
		return newJSONLogHandler(w, cfg.Level)
	}
	return newTextLogHandler(w, cfg.Level)
}

// newRotatingLog returns a log file that is rotated as in etcd.
func newRotatingLog(path string, r *options.LogRotation) *lumberjack.Logger {
	return &lumberjack.Logger{
		Filename: path, MaxSize: r.MaxMegabytes, MaxAge: r.MaxDays, MaxBackups: r.MaxBackups,
		LocalTime: r.LocalTime, Compress: r.Compress,
	}
}

type closers []io.Closer

func (cs closers) Close() error {
	var errs []error
	for _, c := range cs {
		errs = append(errs, c.Close())
	}
	return errors.Join(errs...)
}

// newJSONLogHandler returns a handler that writes JSON lines with the same field names as etcd's log:
//
//	{"ts":"2026-01-02T15:04:05.678901Z","level":"info","caller":"member/member.go:42","msg":"..."}
func newJSONLogHandler(w io.Writer, level slog.Level) slog.Handler {
	return slog.NewJSONHandler(w, &slog.HandlerOptions{
		Level: level, AddSource: true,
		ReplaceAttr: func(groups []string, a slog.Attr) slog.Attr {
			if len(groups) > 0 {
				return a
			}
			switch v := a.Value.Any().(type) {
			case time.Time:
				if a.Key == slog.TimeKey {
					return slog.String("ts", v.UTC().Format("2006-01-02T15:04:05.000000Z07:00"))
				}
			case slog.Level:
				if a.Key == slog.LevelKey {
					return slog.String(a.Key, strings.ToLower(v.String()))
				}
			case *slog.Source:
				if v == nil || v.File == "" {
					return slog.Attr{}
				}
				dir, file := filepath.Split(v.File)
				return slog.String("caller", filepath.Join(filepath.Base(dir), file)+":"+strconv.Itoa(v.Line))
			case error:
				return slog.String(a.Key, v.Error())
			case time.Duration:
				return slog.String(a.Key, v.String())
			}
			return a
		},
	})
}

// textLogHandler writes human-readable lines:
//
//	2026-01-02T15:04:05.678Z INFO  member started  name=default revision=42
//
// slog.TextHandler formats the attributes, and escapes characters that would break the line.
type textLogHandler struct {
	// attrs formats a record's attributes into shared.line, as " key=value" pairs followed by a newline.
	attrs  slog.Handler
	shared *textLogWriter
}

type textLogWriter struct {
	w io.Writer
	// mu guards the line buffer, which is written to w in a single call. logQueue.mu may be taken while mu is held.
	mu   sync.Mutex
	line bytes.Buffer
}

func newTextLogHandler(w io.Writer, level slog.Level) *textLogHandler {
	shared := &textLogWriter{w: w}
	return &textLogHandler{
		shared: shared,
		attrs: slog.NewTextHandler(&shared.line, &slog.HandlerOptions{
			Level: level,
			// Drop the built-in level and message: textLogHandler.Handle prints them at the start of the line.
			ReplaceAttr: func(groups []string, a slog.Attr) slog.Attr {
				_, isLevel := a.Value.Any().(slog.Level)
				// Two attributes can have the key "msg": slog's built-in message, and an attribute that the caller
				// added. Recognize the built-in message by its value, which Handle always leaves empty.
				isMessage := a.Key == slog.MessageKey && a.Value.Kind() == slog.KindString && a.Value.String() == ""
				if len(groups) == 0 && ((a.Key == slog.LevelKey && isLevel) || isMessage) {
					return slog.Attr{}
				}
				return a
			},
		}),
	}
}

// Enabled implements slog.Handler.
func (h *textLogHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return h.attrs.Enabled(ctx, level)
}

// Handle implements slog.Handler.
func (h *textLogHandler) Handle(ctx context.Context, r slog.Record) error {
	pairs := slog.Record{Level: r.Level}
	r.Attrs(func(a slog.Attr) bool {
		pairs.AddAttrs(a)
		return true
	})
	h.shared.mu.Lock()
	defer h.shared.mu.Unlock()
	line := &h.shared.line
	line.Reset()
	fmt.Fprintf(line, "%s %-5s %s  ", r.Time.UTC().Format("2006-01-02T15:04:05.000Z"), r.Level, r.Message)
	if err := h.attrs.Handle(ctx, pairs); err != nil {
		return err
	}
	_, err := h.shared.w.Write(append(bytes.TrimRight(line.Bytes(), " \n"), '\n'))
	return err
}

// WithAttrs implements slog.Handler.
func (h *textLogHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &textLogHandler{attrs: h.attrs.WithAttrs(attrs), shared: h.shared}
}

// WithGroup implements slog.Handler.
func (h *textLogHandler) WithGroup(name string) slog.Handler {
	return &textLogHandler{attrs: h.attrs.WithGroup(name), shared: h.shared}
}
