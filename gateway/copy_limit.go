package gateway

import "time"

// A backup or a snapshot pins files that the store no longer needs. stallGuard ends the call if the client
// stops reading, but a client that reads one message every few seconds could pin the files for weeks. So
// the whole call is limited to copyGrace, plus one second per minCopyBytesPerSecond bytes of its size.
const (
	copyGrace             = time.Hour
	minCopyBytesPerSecond = 256 << 10
)

// copyLimit starts the time limit for a copy of size bytes. inTime returns an error once the limit is
// exceeded.
func (s *Server) copyLimit(method string, size int64) (inTime func() error) {
	began, limit := s.clock.Now(), copyGrace+time.Duration(size/minCopyBytesPerSecond)*time.Second
	return func() error {
		if s.clock.Since(began) <= limit {
			return nil
		}
		s.countStall(method)
		return errStalled
	}
}
