package gateway

import (
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/auth"
)

// RecordsChanged must be called after each change of a table of records (member.Config). It does not
// block.
func (s *Server) RecordsChanged(table string) {
	switch table {
	case alarm.Table:
		s.alarms.load()
	case auth.Table:
		s.users.Invalidate()
	}
}

// ReadRecords reads all tables again. Call it once RecordsChanged is connected, to catch up with earlier
// changes.
func (s *Server) ReadRecords() {
	s.alarms.load()
	s.users.Invalidate()
}
