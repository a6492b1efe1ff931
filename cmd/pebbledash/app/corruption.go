package app

import (
	"fmt"
	"slices"

	"github.com/pebbledash/pebbledash/storage/member"
)

// checkInitialCorruption returns an error if this member's data differs from that of the other members.
func (s *memberServer) checkInitialCorruption() error {
	if !s.env.Config.InitialCorruptCheck {
		return nil
	}
	c, err := s.member.CompareSelf(s.lifetime)
	if s.lifetime.Err() != nil {
		return nil // The server was stopped while CompareSelf ran.
	}
	if stopped := s.member.Err(); stopped != nil {
		return stopped // The member stopped meanwhile, perhaps because it was removed.
	}
	if err != nil {
		return fmt.Errorf("cannot compare this member's data with the other members' data (--feature-gates=InitialCorruptCheck=true): %w", err)
	}
	if err := corruptionError(c, s.member.Status().MemberID); err != nil {
		return err
	}
	s.env.Logger.Info("compared this member's data with the other members' data", "revision", c.Revision,
		"members", len(c.Compared), "missing", len(c.Missing))
	if err := s.member.ReleaseLeases(s.lifetime); s.lifetime.Err() == nil {
		return err
	}
	return nil
}

// corruptionError returns an error if c shows that this member's data may be corrupt.
func corruptionError(c member.Comparison, selfID uint64) error {
	switch {
	case c.IsTie():
		return fmt.Errorf("the members have different data at revision %d, and no majority agrees; "+
			"do not delete this member's copy, which might be the correct one; back up every data directory, "+
			"then start all members together to repeat the comparison", c.Revision)
	case slices.Contains(c.Different, selfID):
		return fmt.Errorf("the data of member %s at revision %d differs from that of the others: remove the member, "+
			"and add it again with an empty data directory", member.FormatID(selfID), c.Revision)
	}
	return nil
}
