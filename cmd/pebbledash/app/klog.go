package app

import (
	"context"
	"io"
	"log/slog"

	"google.golang.org/grpc/grpclog"
	"k8s.io/klog/v2"
)

// routeKlog sends the logs of Kubernetes' libraries and of gRPC to logger. It affects the whole process.
func routeKlog(logger *slog.Logger) {
	klog.SetSlogLogger(slog.New(libraryHandler{logger.Handler()}))
	// Show gRPC's errors only in the debug log, because some are merely a client's mistake. libraryHandler turns
	// LevelInfo into the debug level.
	errs := slog.NewLogLogger(libraryHandler{logger.Handler()}, slog.LevelInfo)
	grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, errs.Writer()))
}

// DiscardGRPCLogs turns off gRPC's logging, because subcommands report their own errors. [Run] turns it on again.
func DiscardGRPCLogs() {
	grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, io.Discard))
}

// libraryHandler lowers the level of a library's log lines: errors to warnings, and everything else to debug.
// A library's error is not an error of the member.
type libraryHandler struct{ slog.Handler }

// retryMessage is the message that Kubernetes' libraries log on every failed retry.
const retryMessage = "Unhandled Error"

func libraryLevel(l slog.Level) slog.Level {
	if l >= slog.LevelError {
		return slog.LevelWarn
	}
	return min(l, slog.LevelDebug)
}

// Enabled implements slog.Handler.
func (h libraryHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return h.Handler.Enabled(ctx, libraryLevel(level))
}

// Handle implements slog.Handler.
func (h libraryHandler) Handle(ctx context.Context, r slog.Record) error {
	r.Level = libraryLevel(r.Level)
	if r.Message == retryMessage {
		// Lower this message to the debug level, or retries would flood the log. For example, a library keeps
		// retrying an unreadable TLS file, and gateway/serving already reports that failure.
		if r.Level = slog.LevelDebug; !h.Handler.Enabled(ctx, r.Level) {
			return nil
		}
	}
	return h.Handler.Handle(ctx, r)
}

// WithAttrs implements slog.Handler.
func (h libraryHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return libraryHandler{h.Handler.WithAttrs(attrs)}
}

// WithGroup implements slog.Handler.
func (h libraryHandler) WithGroup(name string) slog.Handler {
	return libraryHandler{h.Handler.WithGroup(name)}
}
