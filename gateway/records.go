package gateway

import (
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/auth"
)

// RecordsChanged updates the server's cached copy of a table of cluster data, such as users or alarms. It must be
// called after each change of the table (see member.Config). It does not block.
func (s *Server) RecordsChanged(table string) {
	switch table {
	case alarm.Table:
		s.alarms.load()
	case auth.Table:
		s.users.Invalidate()
	}
}

// ReloadRecords refreshes the server's cached alarms and users, to pick up the changes that the callback
// [Server.RecordsChanged] has missed. Call ReloadRecords once at startup, as soon as the store's changes reach that
// callback.
func (s *Server) ReloadRecords() {
	s.alarms.load()
	s.users.Invalidate()
}
