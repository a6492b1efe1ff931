package transport

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestHTTPRequestIsAnsweredOnce checks that a non-gRPC request is answered only once. The client ends its request while
// the server's answer is still blocked by flow control.
func TestHTTPRequestIsAnsweredOnce(t *testing.T) {
	srv, _ := run(t, Config{})
	r := dialRaw(t, srv, true)
	_ = r.SetDeadline(now().Add(10 * time.Second))
	none := appendSetting(nil, settingInitialWindow, 0)
	_, err := r.write(appendFrame(nil, len(none), frameSettings, 0, 0), none)
	require.NoError(t, err)
	kind, _, _ := r.next()
	require.Equal(t, frameSettings, kind)
	h, id := r.request(pathUnary, 0, "content-type", "text/html", "x-bin", "%")
	_, err = r.write(h)
	require.NoError(t, err)
	kind, _, _ = r.next()
	require.Equal(t, frameHeaders, kind)
	_, err = r.write(data(id, flagEndStream, nil))
	require.NoError(t, err)
	_, err = r.write(appendWindowUpdate(nil, id, 1000))
	require.NoError(t, err)
	kind, _, page := r.next()
	require.Equal(t, frameData, kind)
	require.Contains(t, string(page), "gRPC")
	kind, _, _ = r.next()
	require.Equal(t, frameData, kind, "expected the frame that ends the stream")
	c := connsOf(srv)[0]
	c.mu.Lock()
	defer c.mu.Unlock()
	require.Empty(t, c.calls)
	require.Zero(t, c.queued)
}
