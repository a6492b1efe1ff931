package app

import (
	"testing"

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
