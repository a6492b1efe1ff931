package console

import (
	"cmp"
	"errors"
	"net/http"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/service/historysvc"
)

// errForbidden means that the caller has no permission to read the keys.
var errForbidden = errors.New("you have no permission to read these keys")

var (
	// errNotFound means that a key does not exist.
	errNotFound = errors.New("there is no such key")
	// errNotFoundAtMoment means that a key did not exist at the chosen time or revision.
	errNotFoundAtMoment = errors.New("the key did not exist at that time")
	// errNoResource means that a resource has no objects, or that the caller has no permission to read them.
	errNoResource = errors.New("no such resource is stored, or you have no permission to read it")
)

// notFound wraps the error for a missing key. The error page links to that key's history.
type notFound struct {
	error
	key string
}

func (e notFound) Unwrap() error { return e.error }

// notFoundAt returns the error for a key that has no version at the requested revision, h.From.
func notFoundAt(h *historypb.Head, key string) error {
	return notFound{cmp.Or(checkHistoryStart(h), errNotFoundAtMoment), key}
}

// checkHistoryStart returns an error if the member's history does not reach back to h.From.
func checkHistoryStart(h *historypb.Head) error {
	if h.From >= h.Since {
		return nil
	}
	if h.Restricted {
		return historysvc.TooEarlyError{Since: h.Since}
	}
	return status.Errorf(codes.NotFound, "nothing is known about that time: this member's history begins at revision %d", h.Since)
}

// badRequest marks an error in the parameters of a page.
type badRequest struct{ error }

func codeOf(err error) int {
	var bad badRequest
	switch {
	case errors.Is(err, errForbidden):
		return http.StatusForbidden
	case errors.Is(err, errNotFound), errors.Is(err, errNotFoundAtMoment), errors.Is(err, errNoResource):
		return http.StatusNotFound
	case errors.As(err, &bad):
		return http.StatusBadRequest
	}
	switch status.Code(err) {
	case codes.PermissionDenied:
		return http.StatusForbidden
	case codes.InvalidArgument, codes.OutOfRange, codes.FailedPrecondition:
		return http.StatusBadRequest
	case codes.NotFound:
		return http.StatusNotFound
	case codes.ResourceExhausted:
		return http.StatusTooManyRequests
	default:
		return http.StatusServiceUnavailable
	}
}

// failure is the content of the error page.
type failure struct {
	Text string
	// Key, if set, is the key that was not found. The page links to its history.
	Key string
}

func failureOf(err error) failure {
	f := failure{Text: err.Error()}
	if missing, ok := errors.AsType[notFound](err); ok {
		f.Key = missing.key
	}
	if s, ok := status.FromError(err); ok {
		f.Text = strings.TrimPrefix(strings.TrimPrefix(s.Message(), "etcdserver: "), "pebbledash: ")
		if s.Message() == rpctypes.ErrorDesc(rpctypes.ErrGRPCPermissionDenied) {
			f.Text = errForbidden.Error()
		}
	}
	return f
}

// problem is an error in a form's input. The page shows it below the form.
type problem struct {
	Problem string
	code    int
}

// capture stores err in p and returns nil, if the user can correct the error. It returns any other error unchanged.
func (p *problem) capture(err error) error {
	if code := codeOf(err); code == http.StatusBadRequest || code == http.StatusForbidden || code == http.StatusNotFound {
		p.Problem = failureOf(err).Text
		p.code = code
		return nil
	}
	return err
}

func (p *problem) status() int { return cmp.Or(p.code, http.StatusOK) }

var errStopScan = errors.New("stopped reading early: enough results were found")
