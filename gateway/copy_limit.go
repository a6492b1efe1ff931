package gateway

import (
	"time"

	"github.com/pebbledash/pebbledash/gateway/users"
)

// The time limit of a backup or snapshot is copyGrace + size/minCopyBytesPerSecond. Without this limit, a very slow
// client could keep the store from deleting obsolete files for weeks. stallGuard does not help here, because it ends a
// call only if the client stops reading altogether.
const (
	copyGrace             = time.Hour
	minCopyBytesPerSecond = 256 << 10
)

// newCopyGuard returns a function to call before sending each chunk of a backup or snapshot. The function returns an
// error if the copy has exceeded its time limit, or if the user is no longer an administrator. The time limit grows
// with totalBytes.
func (m *stallMonitor) newCopyGuard(by Caller, method string, totalBytes int64) (mayContinue func() error) {
	began, limit := m.clock.Now(), copyGrace+time.Duration(totalBytes/minCopyBytesPerSecond)*time.Second
	return func() error {
		if m.clock.Since(began) <= limit {
			return by.Recheck(users.Admin)
		}
		m.count(method)
		return errStalled
	}
}
