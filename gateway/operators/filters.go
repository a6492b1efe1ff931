package operators

import (
	"log/slog"
	"net/http"
	"runtime/debug"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apiserver/pkg/endpoints/filters"
	"k8s.io/apiserver/pkg/endpoints/filters/impersonation"
	"k8s.io/apiserver/pkg/endpoints/request"
	"k8s.io/apiserver/pkg/endpoints/responsewriter"
)

const (
	// requestTimeout limits the duration of a request. It must allow enough time to count all keys of a large store.
	requestTimeout = time.Minute
	// minWatchTimeout is the lower bound of the random timeout that a watch gets if the client sets none.
	minWatchTimeout = 30 * time.Minute
)

// withFilters returns a handler that checks and limits requests, and then passes them to h.
func withFilters(h http.Handler, g *gate, cfg *Config, codecs runtime.NegotiatedSerializer) http.Handler {
	// A request passes through these filters in reverse order: the last one listed runs first.
	h = filters.WithAuthorization(h, g.authorizer, codecs)
	// This filter makes g refuse "kubectl --as", which would otherwise be ignored.
	h = impersonation.WithImpersonation(h, g.authorizer, codecs)
	h = filters.WithWarningRecorder(h)
	// Log panics here, because withLimits runs h in a new goroutine, whose stack withRecovery cannot log.
	h = withPanicLog(h, cfg.Logger)
	h = withLimits(h, cfg)
	h = filters.WithAuthentication(h, g.authenticator, filters.Unauthorized(codecs), nil, nil)
	h = filters.WithRequestDeadline(h, nil, nil, isWatch, codecs, requestTimeout)
	h = filters.WithCacheControl(h)
	h = filters.WithRequestInfo(h, &request.RequestInfoFactory{
		APIPrefixes: sets.NewString("api", "apis"), GrouplessAPIPrefixes: sets.NewString("api"),
	})
	h = filters.WithRequestReceivedTimestamp(h)
	h = filters.WithAuditInit(h)
	return withOriginalRequest(h)
}

func isWatch(_ *http.Request, info *request.RequestInfo) bool { return info.Verb == "watch" }

// withPanicLog logs a panic, and then panics again with http.ErrAbortHandler, which is not logged. The second panic
// makes withLimits discard the partial response.
func withPanicLog(next http.Handler, log *slog.Logger) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			cause := recover()
			if cause == nil {
				return
			}
			if cause != any(http.ErrAbortHandler) {
				log.Error("a request to the operators' API panicked", "path", r.URL.Path, "panic", cause, "stack", string(debug.Stack()))
			}
			panic(http.ErrAbortHandler)
		}()
		next.ServeHTTP(w, r)
	})
}

// withRecovery logs a panic, and answers with 500. If the response has already started, it aborts the response instead.
func withRecovery(next http.Handler, log *slog.Logger) http.Handler {
	next = withPanicLog(next, log)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tracked := &trackingWriter{ResponseWriter: w}
		defer func() {
			if !tracked.started && recover() != nil {
				http.Error(w, "internal error; see the member's log", http.StatusInternalServerError)
			}
		}()
		next.ServeHTTP(responsewriter.WrapForHTTP1Or2(tracked), r)
	})
}

// trackingWriter records whether a response has started, and its length.
type trackingWriter struct {
	http.ResponseWriter
	started bool
	bytes   int
}

// WriteHeader implements http.ResponseWriter.
func (w *trackingWriter) WriteHeader(code int) {
	w.started = true
	w.ResponseWriter.WriteHeader(code)
}

// Write implements http.ResponseWriter.
func (w *trackingWriter) Write(p []byte) (int, error) {
	w.started = true
	w.bytes += len(p)
	return w.ResponseWriter.Write(p)
}

// Unwrap implements responsewriter.UserProvidedDecorator.
func (w *trackingWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
