package transport

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestPartialCallDoesNotDelayCompleteCall checks that a complete call is answered while the next call has only partly
// arrived.
func TestPartialCallDoesNotDelayCompleteCall(t *testing.T) {
	srv, _ := run(t, Config{})
	// Connect over a pipe. With a pipe, as with TLS, the server cannot detect whether more data is waiting.
	r := dialRaw(t, srv, true)
	_ = r.SetDeadline(now().Add(10 * time.Second))
	answer := func(id uint32) {
		for {
			kind, stream, _ := r.next()
			require.NotEqual(t, byte(0xff), kind, "stream %d has no answer", id)
			if kind == frameHeaders && stream == id {
				return
			}
		}
	}
	for n := minIdleBuffer; n <= maxIdleBuffer; n *= 2 {
		b, first := r.call("hello")
		next, second := r.call(strings.Repeat("x", n))
		b = append(b, next...)
		_, err := r.write(b[:n])
		require.NoError(t, err)
		answer(first)
		_, err = r.write(b[n:])
		require.NoError(t, err)
		answer(second)
	}
}
