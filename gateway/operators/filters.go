package operators

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"runtime/debug"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/endpoints/filters"
	"k8s.io/apiserver/pkg/endpoints/filters/impersonation"
	"k8s.io/apiserver/pkg/endpoints/request"
	"k8s.io/apiserver/pkg/endpoints/responsewriter"
)

const (
	// maxRequests bounds the concurrent requests, not counting watches.
	maxRequests = 100
	// requestTimeout limits the duration of a request. It must allow enough time to count all keys of a large store.
	requestTimeout = time.Minute
	// writeGrace is the extra time for sending a response after the request's deadline.
	writeGrace = time.Second
	// minWatchTimeout is the lower bound of the random timeout that a watch gets if the client sets none.
	minWatchTimeout = 30 * time.Minute
)

// withFilters returns a handler that checks and limits requests, and then passes them to h.
func withFilters(h http.Handler, g *gate, codecs runtime.NegotiatedSerializer, log *slog.Logger) http.Handler {
	// A request passes through these filters in reverse order: the last one listed runs first.
	h = filters.WithAuthorization(h, g.authorizer, codecs)
	// This filter makes g refuse "kubectl --as", which would otherwise be ignored.
	h = impersonation.WithImpersonation(h, g.authorizer, codecs)
	h = filters.WithWarningRecorder(h)
	// Log panics here, because withLimits runs h in a new goroutine, whose stack withRecovery cannot log.
	h = withPanicLog(h, log)
	h = withLimits(h, maxRequests)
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

// trackingWriter records whether a response has started.
type trackingWriter struct {
	http.ResponseWriter
	started bool
}

// WriteHeader implements http.ResponseWriter.
func (w *trackingWriter) WriteHeader(code int) {
	w.started = true
	w.ResponseWriter.WriteHeader(code)
}

// Write implements http.ResponseWriter.
func (w *trackingWriter) Write(p []byte) (int, error) {
	w.started = true
	return w.ResponseWriter.Write(p)
}

// Unwrap implements responsewriter.UserProvidedDecorator.
func (w *trackingWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// timeoutBody is the Status that is sent when a request times out.
const timeoutBody = `{"kind":"Status","apiVersion":"v1","status":"Failure","reason":"Timeout","code":504,` +
	`"message":"the request has timed out"}`

// withLimits refuses a request if n others are running. It also sends an error when a request's deadline passes, even
// if the handler is still busy. Watches are exempt from both limits.
func withLimits(next http.Handler, n int) http.Handler {
	seats := make(chan struct{}, n)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx := r.Context()
		deadline, ok := ctx.Deadline()
		if info, _ := request.RequestInfoFrom(ctx); !ok || isWatch(r, info) {
			next.ServeHTTP(w, r)
			return
		}
		handled := make(chan struct{})
		select {
		case seats <- struct{}{}:
			// Keep the seat until the response is sent and the handler has returned.
			defer func() {
				go func() {
					<-handled
					<-seats
				}()
			}()
		default:
			// Serve administrators even without a seat. kube-apiserver probes this API as an administrator, and marks
			// the APIService unavailable if a probe fails.
			if userInfo, ok := request.UserFrom(ctx); !ok || !slices.Contains(userInfo.GetGroups(), user.SystemPrivilegedGroup) {
				w.Header().Set("Retry-After", "1")
				http.Error(w, "too many requests; try again later", http.StatusTooManyRequests)
				return
			}
		}
		limitIO(w, r, deadline.Add(writeGrace))
		handle := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			defer close(handled)
			next.ServeHTTP(w, r)
		})
		// When ctx expires, TimeoutHandler sends timeoutBody. The timeout argument below is longer, and so has no
		// effect.
		http.TimeoutHandler(handle, 2*requestTimeout, timeoutBody).ServeHTTP(timeoutWriter{w, r}, r)
	})
}

// limitIO sets deadlines on the connection, so that a stalled client cannot keep its seat. Setting a deadline fails for
// an in-process request, which has no connection, so limitIO ignores errors.
func limitIO(w http.ResponseWriter, r *http.Request, deadline time.Time) {
	conn := http.NewResponseController(w)
	_ = conn.SetWriteDeadline(deadline)
	if r.ContentLength != 0 {
		_ = conn.SetReadDeadline(deadline) // net/http reads the rest of the request body before it responds.
	}
}

// timeoutWriter changes the 503 of http.TimeoutHandler to 504, which Kubernetes clients expect after a timeout.
type timeoutWriter struct {
	http.ResponseWriter
	request *http.Request
}

// WriteHeader implements http.ResponseWriter.
func (w timeoutWriter) WriteHeader(code int) {
	if code == http.StatusServiceUnavailable && errors.Is(w.request.Context().Err(), context.DeadlineExceeded) {
		w.Header().Set("Content-Type", runtime.ContentTypeJSON)
		code = http.StatusGatewayTimeout
	}
	w.ResponseWriter.WriteHeader(code)
}
