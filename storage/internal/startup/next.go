package startup

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
)

// RequestLifetime keeps a forgotten request of "members recover" from splitting a cluster later.
const RequestLifetime = 10 * time.Minute

// Next returns the step that a starting member must take.
func Next(s Situation) Step {
	d := &s.Dir
	switch {
	case d.IsExchanging:
		return Step{Action: Exchange}
	case d.IsMoving, d.CanNest && !s.HoldsLayout:
		return Step{Action: Nest}
	case d.Obstacle != nil:
		return refuse(d.Obstacle)
	case d.IsConverting:
		return Step{Action: Convert}
	case d.Log.Exists && d.Log.Owner != 0 && d.HasIdentity() && !d.IsOwnID(d.Log.Owner):
		return refuse(s.errForeignLog())
	case !s.IsLocked:
		return Step{Action: Lock}
	case d.Log.HasOriginal:
		return Step{Action: FinishLogMove}
	}
	if d.Request.IsPresent {
		if s.Now.Sub(d.Request.Value).Abs() >= RequestLifetime {
			return Step{Action: DropRequest, Reason: errors.New("it has expired")}
		}
		if s.Peers == nil {
			return Step{Action: Ask, URLs: s.peerURLs()}
		}
		switch err := CheckQuorumLost(d.Identity, s.Peers, d.Verdict() == nil); {
		case errors.Is(err, errUnclear) && slices.ContainsFunc(s.Peers, isCertificateRefused):
			// A new pod has a new address. The others refuse its certificate until DNS knows that address.
			return Step{Action: Wait, Reason: err}
		case err != nil:
			return Step{Action: DropRequest, Reason: err}
		}
		s.Force = true
	}
	v := d.Verdict()
	if v != nil && v.IsEmpty() && !d.IsReplacing() && !v.AwaitsRestore {
		switch isOtherCluster := v.Token != "" && s.Token != "" && v.Token != s.Token; {
		case isOtherCluster && !s.Join:
			return Step{Action: Clear, Verdict: v}
		case s.Join && !s.AutoRepair && !d.HasIdentity():
			v = nil // The operator is replacing the member by hand. A join refuses an ID that has served.
		}
	}
	if v == nil && !d.HasIdentity() && d.Damage == nil {
		return s.withoutData()
	}
	return s.withData(v)
}

// withData decides for a directory that a member has used. v is the stored verdict, or nil.
func (s *Situation) withData(v *datadir.Verdict) Step {
	d := &s.Dir
	if v != nil {
		switch {
		case s.Force && d.CanContinueAlone() && (v.Harm != datadir.Damaged || d.IsReplacing()):
			v = nil // The operator has chosen this member's data over that of the others.
		case d.Record.Floor != nil:
			v = nil
		case d.IsReplacing(), v.Harm != datadir.Damaged && v.Harm != datadir.RolledBack:
			return s.unfit(*v)
		}
	}
	switch exam := s.Exam; {
	case exam == nil:
		return Step{Action: Examine, Verdict: v}
	case v != nil && v.Harm == datadir.RolledBack:
		return s.unfit(*v)
	case exam.Damage != nil && s.AutoRepair && exam.Mend != nil && (s.Force || s.isAlone() || d.Record.Floor != nil):
		return Step{Action: Mend, Verdict: exam.Damage}
	case exam.Damage != nil:
		return s.unfit(*exam.Damage)
	case v != nil || exam.FalseAlarm != nil:
		return Step{Action: CancelRepair, Verdict: cmp.Or(v, exam.FalseAlarm)}
	}
	return s.whole()
}

// whole decides for a member whose files are fit.
func (s *Situation) whole() Step {
	id := s.Dir.Identity
	origin := s.Dir.Origin.Value
	if id.Routes != s.Routes && id.Routes == s.RoutesFor(id.Routes) {
		return Step{Action: Restart}
	}
	if step, ok := s.followFlags(); ok {
		return step
	}
	if !s.Exam.HasLog && !id.Joined && origin.IsRestored() {
		if s.Peers == nil {
			return Step{Action: Ask, URLs: id.FounderURLs()}
		}
		for _, a := range s.Peers {
			if self, _ := identity.Find(a.Members, id.MemberID); a.ClusterID == id.ClusterID && a.Origin == origin && self.HasServed() {
				return refuse(errRestoredTwice(id, s.Dir.Path))
			}
		}
	}
	return Step{Action: Open, IsForced: s.Force}
}

// followFlags returns a step, and true, if the store may have to give way to changed flags. That applies to a member that
// has waited for the other founders of an empty cluster, and has never taken part in raft: its store holds only the old flags.
func (s *Situation) followFlags() (Step, bool) {
	id := s.Dir.Identity
	isBlank := !s.Exam.HasTakenPart && len(id.Voters) > 1 && s.Dir.Origin.Value == identity.EmptyOrigin() && s.Dir.Verdict() == nil
	hasJoinFlag := len(s.JoinURLs) > 0
	if !isBlank || (!s.NamesCluster && !hasJoinFlag) || s.Err != nil || s.Force {
		return Step{}, false
	}
	isOutdated := s.Initial.ID != id.ClusterID || hasJoinFlag
	if s.Join && !hasJoinFlag {
		if s.Peers == nil {
			return Step{Action: Ask, URLs: s.OtherURLs()}, true
		}
		running, _ := s.Peers.Best(s.URLs)
		isOutdated = running.Has(s.URLs) && running.ClusterID != id.ClusterID
	}
	return Step{Action: Clear, Verdict: &datadir.Verdict{Harm: datadir.Emptied}}, isOutdated
}

// errRestoredTwice refuses a member that was reset to a backup while its cluster kept running. An init container may
// repeat the restore at every start.
func errRestoredTwice(id identity.Identity, dir string) error {
	return fmt.Errorf("member %s was restored, so it cannot rejoin the running cluster: "+
		"move %s away, and start the member without a restore to have it repaired; "+
		"to restore the whole cluster instead, stop all other members first", identity.FormatID(id.MemberID), dir)
}

func (s *Situation) errForeignLog() error {
	owner := "an unknown member"
	if s.Dir.Log.Owner != 0 {
		owner = "member " + identity.FormatID(s.Dir.Log.Owner)
	}
	return fmt.Errorf("--wal-dir=%s holds the raft log of %s, and nothing shows that it belongs with %s: check both flags "+
		"and the mounts; if no member needs that log, move its files away", s.Dir.Log.Dir, owner, s.Dir.Path)
}
