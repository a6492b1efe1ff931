package gateway

import "time"

// The time limit of a backup or snapshot is copyGrace + size/minCopyBytesPerSecond. Without this limit, a very slow
// client could pin obsolete files for weeks. stallGuard does not prevent that, because it ends a call only if the
// client stops reading.
const (
	copyGrace             = time.Hour
	minCopyBytesPerSecond = 256 << 10
)

// newCopyDeadline sets a deadline for sending a backup or snapshot of the given size. Once the deadline has passed,
// the returned function returns an error.
func (s *Server) newCopyDeadline(method string, size int64) (checkDeadline func() error) {
	began, limit := s.clock.Now(), copyGrace+time.Duration(size/minCopyBytesPerSecond)*time.Second
	return func() error {
		if s.clock.Since(began) <= limit {
			return nil
		}
		s.countStall(method)
		return errStalled
	}
}
