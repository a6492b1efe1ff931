package console

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// The console counts the stored resources on a separate goroutine. A panic there must not end the process.
func TestCountThatPanics(t *testing.T) {
	api := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	c := &console{Config: Config{API: api, Clock: clock.NewManual(time.Unix(1, 0))}, countSem: make(chan struct{}, 1)}
	for range 2 {
		_, err := c.storedResources(httptest.NewRequest(http.MethodGet, "/", http.NoBody))
		require.ErrorContains(t, err, "cannot count the stored resources")
	}
}
