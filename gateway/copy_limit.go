package gateway

import (
	"context"
	"time"

	"github.com/pebbledash/pebbledash/gateway/users"
)

// The time limit of a backup or snapshot is copyGrace + size/minCopyBytesPerSecond. Without this limit, a very slow
// client could pin obsolete files for weeks. stallGuard does not prevent that, because it ends a call only if the
// client stops reading.
const (
	copyGrace             = time.Hour
	minCopyBytesPerSecond = 256 << 10
)

// identifyAdmin returns the caller, or an error if the caller is not an administrator. It needs no quorum.
func (s *Server) identifyAdmin(ctx context.Context) (Caller, error) {
	by, err := s.users.Identify(ctx)
	if err == nil {
		err = users.Admin(by)
	}
	return by, toGRPC(err)
}

// newCopyGuard returns a function to call before sending each chunk of a backup or snapshot. The function
// returns an error if the copy has exceeded its time limit, or if the user is no longer an administrator.
// The time limit grows with size, the total number of bytes.
func (s *Server) newCopyGuard(by Caller, method string, size int64) (mayContinue func() error) {
	began, limit := s.clock.Now(), copyGrace+time.Duration(size/minCopyBytesPerSecond)*time.Second
	return func() error {
		if s.clock.Since(began) <= limit {
			return by.Recheck(users.Admin)
		}
		s.countStall(method)
		return errStalled
	}
}
