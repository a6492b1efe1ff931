package gateway

import (
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/auth"
)

// RecordsChanged updates the server's cached copy of a table. It must be called after each change of the table, and
// does not block.
func (s *Server) RecordsChanged(table string) {
	switch table {
	case alarm.Table:
		s.alarms.load()
	case auth.Table:
		s.users.Invalidate()
	}
}

// ReloadRecords refreshes the cached alarms and users. At startup, first register [Server.RecordsChanged] with the
// store. Then call ReloadRecords to pick up any earlier changes.
func (s *Server) ReloadRecords() {
	s.alarms.load()
	s.users.Invalidate()
}
