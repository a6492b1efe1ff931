package gateway

import (
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/auth"
)

// RecordsChanged is told of every change of the cluster's records (member.Config). It
// does not wait.
func (s *Server) RecordsChanged(table string) {
	switch table {
	case alarm.Table:
		s.alarms.load()
	case auth.Table:
		s.users.Invalidate()
	}
}

// ReadRecords is RecordsChanged of every table: to be called once the changes are told,
// for those before.
func (s *Server) ReadRecords() {
	s.alarms.load()
	s.users.Invalidate()
}
