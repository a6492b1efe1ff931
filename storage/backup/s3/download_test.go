package s3_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/backup/s3"
)

// An interrupted download continues only with the rest of the same object. Any other bytes would make an intact object
// look damaged.
func TestResumedDownload(t *testing.T) {
	const (
		content = "01234567"
		half    = "0123"
	)
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	for name, c := range map[string]struct {
		firstETag, secondETag string
		ignoresRange          bool
		wantErr               string
	}{
		"same object":   {firstETag: `"a"`, secondETag: `"a"`},
		"no ETags":      {},
		"replaced":      {firstETag: `"a"`, secondETag: `"b"`, wantErr: "was replaced"},
		"range ignored": {firstETag: `"a"`, secondETag: `"a"`, ignoresRange: true, wantErr: "requested range"},
	} {
		t.Run(name, func(t *testing.T) {
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.Header.Get("Range") == "" {
					w.Header().Set("ETag", c.firstETag)
					w.Header().Set("Last-Modified", now.Format(http.TimeFormat))
					w.Header().Set("Content-Length", "8")
					fmt.Fprint(w, half)
					return
				}
				if c.ignoresRange {
					r.Header.Del("Range")
				}
				w.Header().Set("ETag", c.secondETag)
				http.ServeContent(w, r, "", now, strings.NewReader(content))
			}))
			defer server.Close()
			bucket, err := s3.New(s3.Config{
				Location: "s3://bucket", Endpoint: server.URL, Region: "r", PathStyle: true, Clock: clock.NewManual(now),
				Getenv: func(string) string { return "credential" },
			})
			require.NoError(t, err)
			in, err := bucket.Get(t.Context(), "object")
			require.NoError(t, err)
			got, err := io.ReadAll(io.LimitReader(in, 100))
			require.NoError(t, in.Close())
			if c.wantErr == "" {
				require.NoError(t, err)
				require.Equal(t, content, string(got))
			} else {
				require.ErrorContains(t, err, c.wantErr)
				require.Equal(t, half, string(got))
			}
		})
	}
}
