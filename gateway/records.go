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

// ReloadRecords refreshes the server's cached alarms and users. Call it once at startup, as soon as the store's changes
// reach the callback [Server.RecordsChanged]. It picks up the changes that the callback has missed.
func (s *Server) ReloadRecords() {
	s.alarms.load()
	s.users.Invalidate()
}
