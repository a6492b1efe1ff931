package operators

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"k8s.io/apimachinery/pkg/apis/meta/internalversion"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/endpoints/handlers/responsewriters"
	"k8s.io/apiserver/pkg/endpoints/request"

	"github.com/pebbledash/pebbledash/gateway/internal/turn"
)

const (
	// maxRequests bounds the concurrent requests that read no values. maxUnsentBytes bounds their unsent answers.
	maxRequests    = 100
	maxUnsentBytes = 8 << 20
	// maxWatches bounds the watches. One connection of HTTP/2 can have hundreds.
	maxWatches = 1000
	// writeGrace is the extra time for sending a response after the request's deadline.
	writeGrace = time.Second
	// versionsResource is the only resource whose requests read values.
	versionsResource = "objectversions"
)

// timeoutBody is the Status that is sent when a request times out.
const timeoutBody = `{"kind":"Status","apiVersion":"v1","status":"Failure","reason":"Timeout","code":504,` +
	`"message":"the request has timed out"}`

// withLimits lets each request wait for a turn. It also sends an error when a request's deadline passes, even if the handler
// is still busy. Watches have neither turns nor deadlines.
func withLimits(next http.Handler, cfg *Config) http.Handler {
	watches := make(chan struct{}, maxWatches)
	userTurns := turn.NewQueue(turn.Config{Name: "api", Registerer: cfg.Registerer, Turns: maxRequests, MaxUnsentBytes: maxUnsentBytes})
	// kube-apiserver probes this API as an administrator, and marks the APIService unavailable if a probe fails.
	adminTurns := turn.NewQueue(turn.Config{Name: "api_admin", Registerer: cfg.Registerer, Turns: maxRequests, MaxUnsentBytes: maxUnsentBytes})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		info, _ := request.RequestInfoFrom(r.Context())
		userInfo, hasUser := request.UserFrom(r.Context())
		switch {
		case isWatch(r, info):
			select {
			case watches <- struct{}{}:
				defer func() { <-watches }()
				next.ServeHTTP(w, r)
			default:
				refuse(w)
			}
		case info.Resource == versionsResource && isSearch(r, info):
			serveInTurn(cfg.SearchTurns, next, w, r)
		case info.Resource == versionsResource:
			serveInTurn(cfg.ValueTurns, next, w, r)
		case hasUser && slices.Contains(userInfo.GetGroups(), user.SystemPrivilegedGroup):
			serveInTurn(adminTurns, next, w, r)
		default:
			serveInTurn(userTurns, next, w, r)
		}
	})
}

func isSearch(r *http.Request, info *request.RequestInfo) bool {
	selector, _ := fields.ParseSelector(r.URL.Query().Get("fieldSelector")) // The handler reports an invalid one.
	_, ok := searchOf(&internalversion.ListOptions{FieldSelector: selector})
	return ok && info.Verb == "list"
}

func refuse(w http.ResponseWriter) {
	w.Header().Set("Retry-After", "1")
	http.Error(w, "too many requests; try again later", http.StatusTooManyRequests)
}

// serveInTurn builds a response in a turn of q, and sends it afterwards. A handler keeps its turn until it returns, even if
// its request has timed out.
//
// REQUIRES: the request has a deadline.
func serveInTurn(q *turn.Queue, next http.Handler, w http.ResponseWriter, r *http.Request) {
	deadline, _ := r.Context().Deadline()
	limitIO(w, r, deadline.Add(writeGrace))
	served, markServed := context.WithCancel(context.WithoutCancel(r.Context()))
	defer markServed()
	// TimeoutHandler runs this in a new goroutine, and keeps the response in memory.
	handle := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, err := q.AwaitLeader(r.Context())
		if err != nil && r.Context().Err() == nil && !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
			failure := responsewriters.ErrorToAPIStatus(asStatus(err))
			responsewriters.WriteRawJSON(int(failure.Code), failure, w)
			return
		}
		var sent func()
		if err == nil {
			sent, err = q.Answer(ctx, func(ctx context.Context) int {
				counted := &trackingWriter{ResponseWriter: w}
				next.ServeHTTP(counted, r.WithContext(ctx))
				return 2 * counted.bytes // The buffer grows by doubling.
			})
		}
		switch {
		case err == nil:
			context.AfterFunc(served, sent)
		case r.Context().Err() == nil:
			refuse(w)
		default:
			<-served.Done() // Make TimeoutHandler drop the response.
		}
	})
	// When the request's context expires, TimeoutHandler sends timeoutBody. The timeout argument below is longer, and so has
	// no effect.
	http.TimeoutHandler(handle, 2*requestTimeout, timeoutBody).ServeHTTP(timeoutWriter{w, r}, r)
}

// limitIO sets deadlines on the connection, so that a stalled client cannot keep its answer in memory. Setting a deadline fails for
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
