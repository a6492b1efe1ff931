package console

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/test/bufconn"
	corev1 "k8s.io/api/core/v1"

	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/turn"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/invariants"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

const thingKey = "/registry/example.com/things/default/a"

type timelessSource struct{ Source }

func (timelessSource) IsCutOff() bool { return false }

func (timelessSource) RevisionTime(context.Context, int64) (time.Time, error) {
	return time.Time{}, nil
}

// newPages returns a console whose history has the given values for thingKey, from revision 2 on.
func newPages(t *testing.T, turns *turn.Queue, values ...[]byte) http.Handler {
	t.Helper()
	pages, err := New(Config{
		Source: timelessSource{}, ValueTurns: turns, SearchTurns: oneTurn(), Planes: route.NewPlanes("/registry"), Logger: slog.Default(), Clock: clock.Real{},
		Registry: prometheus.NewRegistry(),
		Caller:   func(*http.Request) (gateway.Caller, error) { return gateway.Caller{}, nil },
		Find: func(context.Context, gateway.Caller, *searchpb.FindRequest) (*searchpb.FindResponse, error) {
			return &searchpb.FindResponse{}, nil
		},
		History: func(_ context.Context, _ gateway.Caller, r *member.VersionsRequest, begin func(*historypb.Head) error, emit func(*historypb.Version) error) error {
			last := int64(len(values)) + 1
			err := begin(&historypb.Head{Revision: last, From: r.From.Revision, To: last})
			for i := int64(0); i < last-1 && err == nil; i++ {
				err = emit(&historypb.Version{Key: r.Key, Revision: i + 2, CreateRevision: 2, Version: i + 1, Value: values[i]})
			}
			return err
		},
	})
	require.NoError(t, err)
	return pages
}

func localRequest(ctx context.Context, path string) *http.Request {
	r := httptest.NewRequestWithContext(ctx, http.MethodGet, "http://127.0.0.1:2383"+Path+path, http.NoBody)
	r.RemoteAddr = "127.0.0.1:1234"
	return r
}

func oneTurn() *turn.Queue { return turn.NewQueue(turn.Config{Turns: 1, MaxUnsentBytes: 1 << 20}) }

func TestPagesWaitForTheirTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turns := oneTurn()
		_, done, err := turns.Take(t.Context())
		require.NoError(t, err)
		pages := newPages(t, turns, []byte("text"))
		codes := make(chan int, 300)
		for i := range cap(codes) {
			go func() {
				w := httptest.NewRecorder()
				pages.ServeHTTP(w, localRequest(t.Context(), []string{"object", "diff", "versions"}[i%3]+"?at=2&key=a"))
				codes <- w.Code
			}()
		}
		require.NoError(t, clock.Sleep(t.Context(), clock.Real{}, time.Hour)) // The time in a synctest bubble is simulated.
		require.Empty(t, codes)
		done()
		for range cap(codes) {
			require.Equal(t, http.StatusOK, <-codes)
		}
	})
}

func TestSearchTakesNoValueTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turns := oneTurn()
		_, _, err := turns.Take(t.Context())
		require.NoError(t, err)
		w := httptest.NewRecorder()
		newPages(t, turns).ServeHTTP(w, localRequest(t.Context(), "find?q=a"))
		require.Equal(t, http.StatusOK, w.Code)
	})
}

// A reader that has stalled loses its connection, and its answer makes room for the next.
func TestStalledReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := inTurn(oneTurn(), func(w *answer, _ *http.Request) { _, _ = w.Write(make([]byte, 1<<20)) })
		closed := make(chan struct{})
		server := &http.Server{ReadHeaderTimeout: time.Minute, Handler: h, ConnState: func(_ net.Conn, state http.ConnState) {
			if state == http.StateClosed {
				close(closed)
			}
		}}
		listener := bufconn.Listen(1 << 10)
		go func() { _ = server.Serve(listener) }()
		defer func() { _ = server.Close() }()
		conn, err := listener.DialContext(t.Context())
		require.NoError(t, err)
		_, err = fmt.Fprint(conn, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		require.NoError(t, err)
		synctest.Wait()
		w := httptest.NewRecorder()
		h.ServeHTTP(w, localRequest(t.Context(), ""))
		require.Equal(t, 1<<20, w.Body.Len())
		<-closed
	})
}

// TestPagesOfLargeObjects bounds what the pages allocate for two versions of 1 MB.
func TestPagesOfLargeObjects(t *testing.T) {
	thing := func(spec string) []byte {
		return []byte(`{"apiVersion":"example.com/v1","kind":"Thing","metadata":{"name":"a"},"spec":` + spec + "}")
	}
	for name, c := range map[string]struct {
		value func(version string) []byte
		// maxMiB has the bounds of the pages object, diff and versions.
		maxMiB [3]uint64
	}{
		"ordinary": {maxMiB: [3]uint64{24, 64, 48}, value: func(version string) []byte {
			var items []string
			for i := range 20_000 {
				items = append(items, fmt.Sprintf(`{"name":"item-%d","port":%d,"tags":["a","b"]}`, i, i))
			}
			return thing(`[` + strings.Join(items, ",") + `,{"name":"` + version + `"}]`)
		}},
		"protobuf": {maxMiB: [3]uint64{16, 48, 24}, value: func(version string) []byte {
			c := &corev1.ConfigMap{Data: map[string]string{"text": strings.Repeat("a line of the configuration\n", 36_000) + version}}
			c.APIVersion = "v1"
			c.Kind = "ConfigMap"
			return stored(t, c)
		}},
		"tiny elements": {maxMiB: [3]uint64{80, 256, 160}, value: func(version string) []byte {
			return thing("[" + strings.Repeat(version+",", 500_000) + "0]")
		}},
		"tiny maps, compressed": {maxMiB: [3]uint64{24, 48, 48}, value: func(version string) []byte {
			return compressed(t, thing("["+strings.Repeat(`{"":0},`, 1_000_000)+version+"]"))
		}},
		"deep lines": {maxMiB: [3]uint64{40, 200, 16}, value: func(version string) []byte {
			return thing(strings.Repeat(`{"a":`, 190) + `"` + strings.Repeat(version+`\n`, 330_000) + `"` + strings.Repeat("}", 190))
		}},
	} {
		pages := newPages(t, oneTurn(), c.value("1"), c.value("2"))
		for i, path := range []string{"object?at=3", "diff?from=2", "versions?"} {
			w := httptest.NewRecorder()
			w.Body = nil
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			pages.ServeHTTP(w, localRequest(t.Context(), path+"&key="+thingKey))
			runtime.ReadMemStats(&after)
			require.Equal(t, http.StatusOK, w.Code, "%s: %s", name, path)
			t.Logf("%s: %s allocates %d MiB", name, path, (after.TotalAlloc-before.TotalAlloc)>>20)
			if !invariants.Enabled { // The race detector adds allocations.
				require.Less(t, (after.TotalAlloc-before.TotalAlloc)>>20, c.maxMiB[i], "%s: %s", name, path)
			}
		}
	}
}

func TestAnswerIsBounded(t *testing.T) {
	var a answer
	text := bytes.Repeat([]byte("0123456789"), 30_000)
	for a.bytes+len(text) <= maxAnswerBytes {
		_, err := a.Write(text)
		require.NoError(t, err)
	}
	_, err := a.Write(text)
	require.ErrorIs(t, err, errTooLarge)
	require.True(t, bytes.Equal(bytes.Repeat(text, maxAnswerBytes/len(text)), bytes.Join(a.chunks, nil)))
}

func TestLongKeysEndAListing(t *testing.T) {
	l := lister{end: []byte{0}}
	for l.add(bytes.Repeat([]byte{byte('a' + len(l.all))}, maxKeyBytes)) {
		require.LessOrEqual(t, len(l.all), 2)
	}
	require.Equal(t, l.all[len(l.all)-1].Name, l.nextAfter)
}

func TestTooComplexSecretIsHidden(t *testing.T) {
	var p objectPage
	p.show([]byte(`{"data":{"a":"hunter2"},"kind":"Secret","z":[`+strings.Repeat(`{"":0},`, 100_000)+"0]}"), false)
	require.Contains(t, p.Note, "too complex")
	require.True(t, p.Redacted)
	require.Empty(t, p.Text)
}
