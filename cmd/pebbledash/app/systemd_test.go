package app

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestStartIsReported(t *testing.T) {
	r := startServer(t, testConfig(t))
	next := func(status startStatus) string {
		r.server.env.describeStart(func() startStatus { return status })
		r.clock.Advance(reportInterval)
		return r.nextNotification(t)
	}
	require.Equal(t, "EXTEND_TIMEOUT_USEC=90000000\nSTATUS=not serving: copying", next(startStatus{text: "copying", isWorking: true}))
	require.Equal(t, "STATUS=not serving: a peer says READY=1", next(startStatus{text: "a peer says\nREADY=1"}))
	close(r.server.ready)
	require.Equal(t, "READY=1", r.nextNotification(t))
	require.Equal(t, "STATUS=", r.nextNotification(t))
	r.cancel()
	require.NoError(t, <-r.done)
}

// The socket is missing for a moment while systemd executes itself anew. A long repair needs the later extensions.
func TestReportsGoOnAfterFailure(t *testing.T) {
	r := startServer(t, testConfig(t))
	r.server.env.describeStart(func() startStatus { return startStatus{text: "copying", isWorking: true} })
	socket := r.notify.LocalAddr().String()
	require.NoError(t, os.Rename(socket, socket+".away"))
	r.clock.Advance(reportInterval)
	hasFailed := func() bool { return strings.Contains(r.log.String(), "cannot notify the service manager") }
	require.Eventually(t, hasFailed, time.Minute, time.Millisecond)

	require.NoError(t, os.Rename(socket+".away", socket))
	r.clock.Advance(reportInterval)
	require.NoError(t, r.notify.SetReadDeadline(time.Now().Add(time.Minute)))
	require.Contains(t, r.nextNotification(t), "EXTEND_TIMEOUT_USEC=")
	r.cancel()
	require.NoError(t, <-r.done)
}
