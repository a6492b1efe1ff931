package authors

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/throttle"
	"github.com/pebbledash/pebbledash/storage/auditlog"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Path is the webhook's path on the operators' listener. A control plane's prefix may follow it, as in /audit/team-a.
const Path = "/audit"

// AnyOwner is the entry of WebhookConfig.AllowedNames that lets each user send the events of its own control plane.
const AnyOwner = "*"

const (
	// maxEventBytes limits the size of one audit event, including the request and response that it contains.
	maxEventBytes = 8 << 20
	// maxBatches limits how many batches of audit events the webhook reads concurrently. Any additional batch waits for
	// at most maxWait.
	maxBatches = 4
	maxWait    = 2 * time.Second
	// readTimeout limits the time to read a batch. It equals kube-apiserver's timeout for sending one.
	readTimeout = 30 * time.Second
	// maxFutureSkew is how far in the future an event's timestamp may be.
	maxFutureSkew = time.Minute
)

var (
	errNoEventList   = errors.New("the request body is not a JSON-encoded audit.k8s.io/v1 EventList")
	errEventTooLarge = fmt.Errorf("an audit event is larger than %d MiB; "+
		"set kube-apiserver's --audit-webhook-truncate-enabled", maxEventBytes>>20)
	errBusy   = errors.New("too many batches of audit events are being received at once")
	errFuture = errors.New("an event's timestamp is in the future; synchronise the clocks of kube-apiserver and this member")
)

// Sink stores the requests that the webhook receives. *auditlog.Log implements it.
type Sink interface {
	Add(*auditlog.Request)
	Drop(n int, reason error)
}

// WebhookConfig configures a Webhook. All fields are required.
type WebhookConfig struct {
	Sink Sink
	// Verify checks the client's certificate, and adds the verified chains to the request.
	Verify func(*http.Request) error
	// AllowedNames are the common names that may send events.
	AllowedNames []string
	Planes       *route.Planes
	// Owned returns the control planes in which the sender may write all keys. There are none while authentication is
	// off.
	Owned  func(*http.Request) []route.Prefix
	Clock  clock.Clock
	Logger *slog.Logger
}

// Webhook is the HTTP handler for kube-apiserver's audit webhook.
type Webhook struct {
	cfg WebhookConfig
	// readSem is a semaphore that holds one token for each batch being read.
	readSem      chan struct{}
	warnThrottle throttle.Throttle
}

// NewWebhook returns a Webhook.
func NewWebhook(cfg WebhookConfig) *Webhook {
	return &Webhook{cfg: cfg, readSem: make(chan struct{}, maxBatches)}
}

// ServeHTTP implements http.Handler. It answers before the events are on disk.
func (h *Webhook) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	prefix, code, err := h.authorize(r)
	if err != nil {
		if skipped, ok := h.warnThrottle.Allow(h.cfg.Clock.Now()); ok {
			h.cfg.Logger.Warn("refused audit events", "client", r.RemoteAddr, "suppressed", skipped, "error", err)
		}
		http.Error(w, err.Error(), code)
		return
	}
	if r.Method != http.MethodPost {
		w.Header().Set("Allow", http.MethodPost)
		http.Error(w, "audit events must be sent with POST", http.StatusMethodNotAllowed)
		return
	}
	if code, err := h.receive(w, r, prefix); err != nil {
		h.cfg.Sink.Drop(1, err)
		http.Error(w, err.Error(), code)
	}
}

// authorize returns the control plane to which the sender's events belong.
func (h *Webhook) authorize(r *http.Request) (prefix route.Prefix, code int, err error) {
	if err := h.cfg.Verify(r); err != nil {
		return "", http.StatusUnauthorized, err
	}
	if r.TLS == nil || len(r.TLS.VerifiedChains) == 0 {
		return "", http.StatusUnauthorized, errors.New("a client certificate is required to send audit events")
	}
	name := r.TLS.VerifiedChains[0][0].Subject.CommonName
	isListed := name != AnyOwner && slices.Contains(h.cfg.AllowedNames, name)
	if !isListed && !slices.Contains(h.cfg.AllowedNames, AnyOwner) {
		return "", http.StatusForbidden, fmt.Errorf("the common name %q is not in --audit-webhook-allowed-cn", name)
	}
	candidates := h.cfg.Owned(r)
	configured := h.cfg.Planes.Configured()
	if len(candidates) == 0 {
		if !isListed {
			return "", http.StatusForbidden, fmt.Errorf("the common name %q is not in --audit-webhook-allowed-cn, and "+
				"is not a user who may write all keys of a control plane", name)
		}
		candidates = h.cfg.Planes.Seen()
	}
	prefix, err = route.Choose(configured, candidates)
	named := route.Prefix(strings.TrimSuffix(strings.TrimPrefix(r.URL.Path, Path), "/"))
	switch {
	case named == "" && err != nil:
		return "", http.StatusBadRequest, errors.New("cannot tell to which control plane the events belong; append " +
			"kube-apiserver's --etcd-prefix to the webhook's URL, as in /audit/team-a")
	case named != "" && named != prefix && !slices.Contains(candidates, named):
		return "", http.StatusForbidden, fmt.Errorf("%q has no control plane with the prefix %q", name, named)
	}
	return cmp.Or(named, prefix), http.StatusOK, nil
}

func (h *Webhook) receive(w http.ResponseWriter, r *http.Request, prefix route.Prefix) (code int, err error) {
	timer := h.cfg.Clock.NewTimer(maxWait)
	defer timer.Stop()
	select {
	case h.readSem <- struct{}{}:
		defer func() { <-h.readSem }()
	case <-timer.C():
		return http.StatusTooManyRequests, errBusy
	}
	// Ignore the error. Every ResponseWriter supports deadlines, except in tests.
	_ = http.NewResponseController(w).SetReadDeadline(h.cfg.Clock.Now().Add(readTimeout))
	err = readEvents(r.Body, func(e *event) {
		if e.StageTimestamp.After(h.cfg.Clock.Now().Add(maxFutureSkew)) {
			h.cfg.Sink.Drop(1, errFuture)
			return
		}
		for _, request := range e.requests(prefix) {
			h.cfg.Sink.Add(request)
		}
	})
	switch {
	case err == nil:
		return http.StatusOK, nil
	case errors.Is(err, errEventTooLarge):
		return http.StatusRequestEntityTooLarge, err
	default:
		return http.StatusBadRequest, errNoEventList // Hide the decoder's error, which may quote a Secret.
	}
}

// readEvents calls fn for each event of an EventList, and keeps only one event in memory at a time.
func readEvents(body io.Reader, fn func(*event)) error {
	limited := &io.LimitedReader{R: body, N: maxEventBytes}
	err := decodeList(json.NewDecoder(&shallowReader{r: limited}), func(e *event) {
		limited.N = maxEventBytes
		fn(e)
	})
	if err != nil && limited.N == 0 {
		return errEventTooLarge
	}
	return err
}

func decodeList(dec *json.Decoder, fn func(*event)) error {
	expect := func(want json.Token) error {
		if got, err := dec.Token(); err != nil || got != want {
			return errNoEventList
		}
		return nil
	}
	err := expect(json.Delim('{'))
	isList := false
	for err == nil && dec.More() {
		var field json.Token
		if field, err = dec.Token(); err != nil {
			return err
		}
		switch field {
		case "apiVersion":
			err = expect("audit.k8s.io/v1")
		case "kind":
			err = expect("EventList")
			isList = true
		case "items":
			err = decodeItems(dec, fn)
		default:
			err = dec.Decode(new(json.RawMessage))
		}
	}
	if err != nil || !isList {
		return errNoEventList
	}
	return expect(json.Delim('}'))
}

func decodeItems(dec *json.Decoder, fn func(*event)) error {
	if first, err := dec.Token(); err != nil || first == nil {
		return err
	} else if first != json.Delim('[') {
		return errNoEventList
	}
	for dec.More() {
		var e event
		if err := dec.Decode(&e); err != nil {
			return err
		}
		fn(&e)
	}
	_, err := dec.Token()
	return err
}
