package app

import (
	"log/slog"
	"net"
)

// notify sends a state, such as "READY=1", to the service manager at NOTIFY_SOCKET; see sd_notify(3). Without a socket
// it does nothing.
func (r *runner) notify(logger *slog.Logger, state string) {
	if r.notifySocket == "" {
		return
	}
	// A name that begins with @ denotes an abstract socket. Package net follows the same convention as systemd.
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: r.notifySocket, Net: "unixgram"})
	if err == nil {
		defer conn.Close()
		_, err = conn.Write([]byte(state))
	}
	if err != nil {
		logger.Warn("cannot notify the service manager", "state", state, "error", err)
	}
}
