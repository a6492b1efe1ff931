package s3_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/backup/s3"
)

// TestLockAges checks whether a backup's lock blocks Repository.Prune, depending on the lock's age.
func TestLockAges(t *testing.T) {
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	for name, c := range map[string]struct {
		age time.Duration
		// writesLast is true if the backup writes its lock after Prune does.
		writesLast bool
		want       error
	}{
		"the creator is running":             {age: time.Minute, want: backup.ErrInUse},
		"the creator was killed":             {age: time.Hour},
		"the bucket's clock was set back":    {age: -time.Hour},
		"the prune was frozen while locking": {age: -time.Hour, writesLast: true, want: backup.ErrInUse},
	} {
		var mu sync.Mutex // guards written
		written := map[string]time.Time{}
		if !c.writesLast {
			written["locks/create-x"] = now.Add(-c.age)
		}
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			switch r.Method {
			case http.MethodPut:
				written[strings.TrimPrefix(r.URL.Path, "/bucket/")] = now
				written["locks/create-x"] = now.Add(-c.age)
			case http.MethodGet:
				fmt.Fprint(w, "<ListBucketResult>")
				for key, at := range written {
					fmt.Fprintf(w, "<Contents><Key>%s</Key><LastModified>%s</LastModified></Contents>", key, at.Format(time.RFC3339))
				}
				fmt.Fprint(w, "</ListBucketResult>")
			default:
				w.WriteHeader(http.StatusNoContent)
			}
		}))
		t.Cleanup(server.Close)
		bucket, err := s3.New(s3.Config{
			Location: "s3://bucket", Endpoint: server.URL, Region: "r", PathStyle: true, Clock: clock.NewManual(now),
			Getenv: func(string) string { return "credential" },
		})
		require.NoError(t, err)
		lock, err := bucket.Lock(t.Context(), backup.ToPrune)
		require.ErrorIs(t, err, c.want, name)
		if err == nil {
			require.NoError(t, lock.Close())
		}
	}
}
