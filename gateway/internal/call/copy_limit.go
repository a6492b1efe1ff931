package call

import (
	"time"

	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
)

// The time limit of a backup or snapshot is copyGrace + size/minCopyBytesPerSecond. Without it, a slow client that
// never quite stalls could pin obsolete files for weeks.
const (
	copyGrace             = time.Hour
	minCopyBytesPerSecond = 256 << 10
)

// NewCopyGuard returns a check to run before sending each chunk of a backup or snapshot. The check fails if the time
// limit has passed, or the user is no longer an administrator.
func (in *Interceptor) NewCopyGuard(by users.Caller, method string, totalBytes int64) (mayContinue func() error) {
	began := in.base.Clock.Now()
	limit := copyGrace + time.Duration(totalBytes/minCopyBytesPerSecond)*time.Second
	return func() error {
		if in.base.Clock.Since(began) <= limit {
			return by.Recheck(users.Admin)
		}
		in.cfg.Stalls.Count(method)
		return stall.ErrStalled
	}
}
