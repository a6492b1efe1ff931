//go:build linux

package kube

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"testing"

	"github.com/pebbledash/pebbledash/pkg/testing/kubeclient"
)

// object holds the fields of a Kubernetes object or list that the tests need.
type object struct {
	APIVersion string          `json:"apiVersion,omitempty"`
	Kind       string          `json:"kind,omitempty"`
	Metadata   metadata        `json:"metadata"`
	Data       dict            `json:"data,omitempty"`
	Spec       json.RawMessage `json:"spec,omitempty"`
	Status     json.RawMessage `json:"status,omitempty"`
	Items      []object        `json:"items,omitempty"`

	// These fields are set in Event objects.
	InvolvedObject dict   `json:"involvedObject,omitempty"`
	Type           string `json:"type,omitempty"`

	// These fields are set in discovery responses.
	Groups []struct {
		Versions []struct {
			GroupVersion string `json:"groupVersion"`
		} `json:"versions"`
	} `json:"groups,omitempty"`
	Resources []struct {
		Name  string   `json:"name"`
		Verbs []string `json:"verbs"`
	} `json:"resources,omitempty"`

	// These fields are set in error responses, whose kind is Status.
	Reason  string `json:"reason,omitempty"`
	Message string `json:"message,omitempty"`
	Code    int    `json:"code,omitempty"`
}

type dict map[string]string

type metadata struct {
	Name              string   `json:"name,omitempty"`
	Namespace         string   `json:"namespace,omitempty"`
	UID               string   `json:"uid,omitempty"`
	ResourceVersion   string   `json:"resourceVersion,omitempty"`
	Labels            dict     `json:"labels,omitempty"`
	Annotations       dict     `json:"annotations,omitempty"`
	Finalizers        []string `json:"finalizers,omitempty"`
	DeletionTimestamp string   `json:"deletionTimestamp,omitempty"`

	// These fields are set in lists.
	Continue           string `json:"continue,omitempty"`
	RemainingItemCount *int64 `json:"remainingItemCount,omitempty"`
}

// revision returns the object's resourceVersion as a number.
func (o *object) revision(t *testing.T) int64 {
	t.Helper()
	return parseRevision(t, o.Metadata.ResourceVersion)
}

func parseRevision(t *testing.T, s string) int64 {
	t.Helper()
	rev, err := strconv.ParseInt(s, 10, 64)
	if err != nil || rev <= 0 {
		t.Fatalf("resourceVersion %q is not a positive number", s)
	}
	return rev
}

// api reads and writes objects at kube-apiserver.
type api struct{ kubeclient.Client }

func newAPI(base, token string, ca *x509.Certificate) *api {
	return &api{kubeclient.New(base, token, ca)}
}

// do sends one request and decodes the answer.
func (a *api) do(ctx context.Context, method, path string, query url.Values, contentType string, body any) (*object, error) {
	if len(query) > 0 {
		path += "?" + query.Encode()
	}
	resp, err := a.Open(ctx, method, path, contentType, body)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	raw, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, err
	}
	o := &object{}
	if err := json.Unmarshal(raw, o); err != nil {
		return nil, fmt.Errorf("%s %s: %w", method, path, err)
	}
	return o, nil
}

func (a *api) get(ctx context.Context, path string, query ...string) (*object, error) {
	return a.do(ctx, http.MethodGet, path, queryValues(query), "", nil)
}

func (a *api) create(ctx context.Context, path string, body any) (*object, error) {
	return a.do(ctx, http.MethodPost, path, nil, "application/json", body)
}

func (a *api) update(ctx context.Context, path string, body any) (*object, error) {
	return a.do(ctx, http.MethodPut, path, nil, "application/json", body)
}

func (a *api) patch(ctx context.Context, path, body string) (*object, error) {
	return a.do(ctx, http.MethodPatch, path, nil, "application/merge-patch+json", body)
}

func (a *api) delete(ctx context.Context, path string, body any) (*object, error) {
	return a.do(ctx, http.MethodDelete, path, nil, "application/json", body)
}

// queryValues builds a query from alternating keys and values.
func queryValues(kv []string) url.Values {
	q := url.Values{}
	for i := 0; i+1 < len(kv); i += 2 {
		q.Add(kv[i], kv[i+1])
	}
	return q
}

// event is one event of a watch response.
type event struct {
	Type   string `json:"type"`
	Object object `json:"object"`
}

func (e event) String() string {
	return fmt.Sprintf("%s %s/%s@%s %s", e.Type, e.Object.Metadata.Namespace, e.Object.Metadata.Name,
		e.Object.Metadata.ResourceVersion, e.Object.Message)
}

// watch is one watch request. It is read by one goroutine.
type watch struct {
	body io.ReadCloser
	dec  *json.Decoder
}

// watch opens a watch. It adds watch=true to the query.
func (a *api) watch(ctx context.Context, path string, query ...string) (*watch, error) {
	resp, err := a.Get(ctx, path+"?"+queryValues(append(query, "watch", "true")).Encode())
	if err != nil {
		return nil, err
	}
	return &watch{body: resp.Body, dec: json.NewDecoder(resp.Body)}, nil
}

// next returns the next event, or io.EOF when kube-apiserver has ended the watch.
func (w *watch) next() (event, error) {
	var e event
	err := w.dec.Decode(&e)
	return e, err
}

func (w *watch) close() { _ = w.body.Close() }

// nextOf returns the next event for the named object. It fails the test if that event has another type, or if the
// watch fails or ends first.
func (w *watch) nextOf(t *testing.T, eventType, name string) event {
	t.Helper()
	for {
		e, err := w.next()
		switch {
		case err != nil:
			t.Fatalf("watch, waiting for %s %s: %v", eventType, name, err)
		case e.Type == "ERROR":
			t.Fatalf("watch, waiting for %s %s: %s", eventType, name, e)
		case e.Object.Metadata.Name != name:
		case e.Type == eventType:
			return e
		default:
			t.Fatalf("watch, waiting for %s %s: got %s", eventType, name, e)
		}
	}
}
