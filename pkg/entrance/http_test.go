package entrance

import (
	"net"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHTTPLimiterEvictsAtLimit(t *testing.T) {
	h := &HTTPLimiter{limit: 8, conns: map[net.Conn]*httpConn{}}
	var all []net.Conn
	enter := func() net.Conn {
		all = append(all, &conn{})
		return h.admit(all[len(all)-1])
	}
	for range h.limit {
		require.Nil(t, enter())
	}
	h.addHandlers(all[0], 1)
	h.addHandlers(all[1], 1)
	h.addHandlers(all[1], -1)
	require.Same(t, all[2], enter(), "it has been idle longest")
	h.addHandlers(all[2], 1) // all[2] was just evicted, but a late request arrives on it.

	for _, c := range all[3:] {
		h.addHandlers(c, 1)
	}
	require.Same(t, all[0], enter(), "busy connections leave no room for new ones")

	h.noteState(all[3], http.StateHijacked)
	require.Equal(t, 8, h.NumOpen())
	h.addHandlers(all[3], -1)
	h.noteState(all[1], http.StateClosed)
	require.Equal(t, 6, h.NumOpen())
	require.Equal(t, 6, h.idle.Len()+h.busy.Len())
}
