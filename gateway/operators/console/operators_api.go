package console

import (
	"encoding/json"
	"fmt"
	"net/http"

	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
)

// list fetches all objects of a resource from the operators' API, using the credentials of r.
func (c *console) list(r *http.Request, resource string, into any) error {
	req := r.Clone(r.Context())
	req.Method = http.MethodGet
	req.Body = http.NoBody
	req.URL.Path = "/apis/" + v1alpha1.GroupVersion.String() + "/" + resource
	req.URL.RawPath = ""
	req.URL.RawQuery = ""
	req.RequestURI = req.URL.Path
	req.Header.Set("Accept", "application/json")
	req.Header.Del("Accept-Encoding")
	answer := &responseRecorder{header: http.Header{}, code: http.StatusOK}
	c.API.ServeHTTP(answer, req)
	if answer.code != http.StatusOK {
		return fmt.Errorf("cannot list resources: the API returned HTTP status %d", answer.code)
	}
	return json.Unmarshal(answer.body, into)
}

// responseRecorder is an http.ResponseWriter that keeps the response in memory.
type responseRecorder struct {
	header http.Header
	code   int
	body   []byte
}

// Header implements http.ResponseWriter.
func (r *responseRecorder) Header() http.Header { return r.header }

// WriteHeader implements http.ResponseWriter.
func (r *responseRecorder) WriteHeader(code int) { r.code = code }

// Write implements http.ResponseWriter.
func (r *responseRecorder) Write(b []byte) (int, error) {
	r.body = append(r.body, b...)
	return len(b), nil
}

// Flush implements http.Flusher, which k8s.io/apiserver requires.
func (*responseRecorder) Flush() {}

// CloseNotify implements http.CloseNotifier, which k8s.io/apiserver requires.
func (*responseRecorder) CloseNotify() <-chan bool { return nil }
