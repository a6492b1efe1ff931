package s3_test

import (
	"encoding/xml"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/backup/s3"
)

// A listing with the status 200 is retried if its body is an error, or is incomplete.
func TestBrokenListing(t *testing.T) {
	const listing = `<ListBucketResult><Contents><Key>a</Key></Contents></ListBucketResult>`
	for _, broken := range []string{`<Error><Code>InternalError</Code></Error>`, xml.Header, listing[:40]} {
		var requests atomic.Int64
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			body := listing
			if requests.Add(1) == 1 {
				body = broken
			}
			_, _ = io.WriteString(w, body)
		}))
		t.Cleanup(server.Close)
		getenv := func(string) string { return "key" }
		bucket, err := s3.New(s3.Config{Location: "s3://bucket", Endpoint: server.URL, Region: "r", Getenv: getenv, Clock: clock.Real{}})
		require.NoError(t, err)
		var names []string
		require.NoError(t, bucket.List(t.Context(), "", func(name string, _ int64) error {
			names = append(names, name)
			return nil
		}))
		require.Equal(t, []string{"a"}, names, broken)
	}
}
