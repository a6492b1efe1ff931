package backups

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// mockBucket is an S3 service in memory, for the behaviour that SeaweedFS lacks. It has no multipart uploads.
//
// Every upload is also kept, unharmed, under the prefix "shadow/".
type mockBucket struct {
	*httptest.Server
	mockPolicy

	mu      sync.Mutex // guards the fields below
	objects map[string]*mockObject
}

type mockPolicy struct {
	// retention refuses to replace or delete younger objects, as a retention policy of Google Cloud Storage does.
	retention time.Duration
	// hidesMissing answers 403 for a missing key, as S3 does for a caller who cannot list the whole bucket.
	hidesMissing bool
	// headers must be in each upload, as a condition in a bucket policy can demand.
	headers map[string]string
}

type mockObject struct {
	content  []byte
	modified time.Time
	// class is the storage class. An object in any class but the default is archived.
	class    string
	numReads int
}

func newMockBucket(t *testing.T, policy mockPolicy) *mockBucket {
	t.Helper()
	b := &mockBucket{mockPolicy: policy, objects: map[string]*mockObject{}}
	b.Server = httptest.NewServer(b)
	t.Cleanup(b.Close)
	return b
}

// each calls fn for the objects with a prefix, in order, while it holds b.mu.
func (b *mockBucket) each(prefix string, fn func(key string, o *mockObject)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, key := range slices.Sorted(maps.Keys(b.objects)) {
		if strings.HasPrefix(key, prefix) {
			fn(key, b.objects[key])
		}
	}
}

func (b *mockBucket) keys(prefix string) (keys []string) {
	b.each(prefix, func(key string, _ *mockObject) { keys = append(keys, key) })
	return keys
}

func (b *mockBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	switch query := r.URL.Query(); {
	case err != nil:
	case query.Has("location"):
		fmt.Fprint(w, "<LocationConstraint/>")
	case query.Has("uploads"):
		fmt.Fprint(w, "<ListMultipartUploadsResult/>")
	case query.Has("list-type"):
		fmt.Fprint(w, "<ListBucketResult>")
		b.each(query.Get("prefix"), func(key string, o *mockObject) {
			fmt.Fprintf(w, "<Contents><Key>%s</Key><Size>%d</Size><LastModified>%s</LastModified><StorageClass>%s</StorageClass></Contents>",
				key, len(o.content), o.modified.Format(time.RFC3339Nano), cmp.Or(o.class, "STANDARD"))
		})
		fmt.Fprint(w, "</ListBucketResult>")
	default:
		status, content := b.serveObject(r, body)
		if status >= http.StatusBadRequest {
			content = fmt.Sprintf("<Error><Code>%s</Code><Message>%[1]s</Message></Error>", content)
		}
		w.Header().Set("Last-Modified", clock.Real{}.Now().UTC().Format(http.TimeFormat))
		w.Header().Set("Content-Length", fmt.Sprint(len(content)))
		w.WriteHeader(status)
		fmt.Fprint(w, content)
	}
}

// serveObject returns the status, and the object's content or an error code.
func (b *mockBucket) serveObject(r *http.Request, body []byte) (int, string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	key := strings.TrimPrefix(r.URL.Path, "/"+BucketName+"/")
	switch o := b.objects[key]; {
	case r.Method != http.MethodGet && o != nil && b.retention > 0 && time.Since(o.modified) < b.retention:
		return http.StatusForbidden, "RetentionPolicyNotMet"
	case r.Method == http.MethodPut:
		for name, value := range b.headers {
			if r.Header.Get(name) != value {
				return http.StatusForbidden, "AccessDenied"
			}
		}
		for _, key := range []string{key, "shadow/" + key} {
			b.objects[key] = &mockObject{content: slices.Clone(body), modified: clock.Real{}.Now().UTC()}
		}
		return http.StatusOK, ""
	case r.Method == http.MethodDelete:
		delete(b.objects, key)
		return http.StatusNoContent, ""
	case o == nil && b.hidesMissing:
		return http.StatusForbidden, "AccessDenied"
	case o == nil:
		return http.StatusNotFound, "NoSuchKey"
	case o.class != "":
		return http.StatusForbidden, "InvalidObjectState"
	default:
		o.numReads++
		return http.StatusOK, string(o.content)
	}
}
