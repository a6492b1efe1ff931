package app

import (
	"fmt"
	"log/slog"
	"net"
)

// notifySystemd sends a state, such as "READY=1", to the service manager at NOTIFY_SOCKET; see
// sd_notify(3). Without a socket it does nothing.
func notifySystemd(socket, state string) error {
	if socket == "" {
		return nil
	}
	// A name that begins with @ denotes an abstract socket. Package net follows the same convention as systemd.
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		return fmt.Errorf("cannot notify the service manager: %w", err)
	}
	defer conn.Close()
	if _, err := conn.Write([]byte(state)); err != nil {
		return fmt.Errorf("cannot notify the service manager: %w", err)
	}
	return nil
}

func (r *runner) notify(logger *slog.Logger, state string) {
	if err := notifySystemd(r.notifySocket, state); err != nil {
		logger.Warn("cannot notify the service manager", "state", state, "error", err)
	}
}
