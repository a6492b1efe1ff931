package gateway

import "time"

// A backup or a snapshot pins files that the store has replaced. stallGuard ends the call of a client that
// stops reading, but one message every few seconds would pin the files for weeks. So the whole call may
// take copyGrace, plus a second for each minCopyBytesPerSecond of its size.
const (
	copyGrace             = time.Hour
	minCopyBytesPerSecond = 256 << 10
)

// copyLimit starts the clock for a copy of that size. inTime returns an error once the time is up.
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
