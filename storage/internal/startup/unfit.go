package startup

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// unfit decides for a member that cannot run on its files.
func (s *Situation) unfit(v datadir.Verdict) Step {
	v.OldID, v.ClusterID = cmp.Or(v.OldID, s.Dir.Identity.MemberID), cmp.Or(v.ClusterID, s.Dir.Identity.ClusterID)
	step := s.repair(&v)
	step.Verdict = &v
	return step
}

// repair may add to the verdict what the peers' answers show.
func (s *Situation) repair(v *datadir.Verdict) Step {
	d := &s.Dir
	if err := s.checkRightFiles(v); err != nil {
		return refuse(err)
	}
	// Damage shows again at the next start. All else is known only while certain peers run.
	if stored := d.Verdict(); v.Harm != datadir.Damaged && v.Harm != datadir.Salvaging && !v.MayBeNew &&
		!d.IsReplacing() && (stored == nil || stored.Files == nil) {
		v.Token = s.Token
		return Step{Action: Condemn}
	}
	switch {
	case v.Harm == datadir.Damaged && len(v.Peers) == 0 && s.isAlone():
		return refusef("%s; this member has no peers to repair it from: check that all volumes are mounted, and --data-dir; then restore a "+
			"backup, or accept the loss of what cannot be read: %s", v.Cause, s.salvageCommand())
	case !s.AutoRepair, s.Force, v.Harm == datadir.Diverged, v.Harm == datadir.Salvaging:
		return refuse(v.AsError(d.Path))
	case !d.IsReplacing() && len(datadir.Recent(d.Record.Repairs, s.Now)) >= datadir.MaxIncidents:
		return refusef("%s; this member was repaired %d times within a day, so the disk is probably failing: replace "+
			"the disk, or move %s away to allow another repair", v.Cause, datadir.MaxIncidents, d.Path)
	case s.Peers == nil:
		return Step{Action: Ask, URLs: s.peerURLs(v.Peers...)}
	}
	if step, ok := s.keepIdentity(v); ok {
		return step
	}
	running, err := s.Peers.Best(s.URLs)
	if err = cmp.Or(err, s.Refusal); err != nil {
		return Step{Action: Wait, Reason: fmt.Errorf("%w%s", err, s.advice())}
	}
	if !d.IsReplacing() {
		v.OldID, v.Peers = cmp.Or(v.OldID, d.Log.Owner), s.peerURLs(v.Peers...)
		v.HasStrayWrites = v.HasStrayWrites || v.Harm != datadir.Emptied && !s.knows(running)
	}
	// The cluster tells a new store by the file SEEN. Without it, a cluster in which this member has never run may be one.
	if self, found := identity.Find(running.Members, v.OldID); found && !self.HasRun() && d.Seen.Err != nil && v.Harm != datadir.Emptied {
		return Step{Action: Wait, Reason: ErrLastCopy}
	}
	return Step{Action: Replace, Cluster: running}
}

func (s *Situation) salvageCommand() string {
	switch d := &s.Dir; {
	case !d.HasIdentity(): // Only a restore can give it one.
		return "pebbledash salvage " + d.Home.Dir + " salvaged.db"
	case d.Log.Dir != "":
		return "pebbledash salvage --in-place --wal-dir=" + d.Log.Dir + " " + d.Home.Dir
	default:
		return "pebbledash salvage --in-place " + d.Home.Dir
	}
}

// ErrLastCopy refuses the repair of a member whose peers have another store than it had.
var ErrLastCopy = errors.New("the other members have begun a new store, so this directory may have the last copy of " +
	"the old one; to join them, move it away")

// knows reports whether the directory has the evidence by which the cluster tells whether it is still the same store.
func (s *Situation) knows(running identity.Cluster) bool {
	return s.Dir.Origin.Err == nil && slices.ContainsFunc(running.Members, func(m identity.Info) bool {
		_, ok := s.Dir.Seen.Value[m.ID]
		return ok
	})
}

// checkRightFiles returns an error if the flags or the mounts lead to other files than the member's. That is a mistake,
// and a repair would hide it.
func (s *Situation) checkRightFiles(v *datadir.Verdict) error {
	d := &s.Dir
	running, silence := s.Peers.Best(s.URLs)
	listed := identity.At(running.Members, s.URLs)
	if _, isOurs := identity.Find(listed, d.Log.Owner); silence == nil && d.Log.Exists && !isOurs && !d.IsOwnID(d.Log.Owner) {
		return s.errForeignLog()
	}
	if d.IsReplacing() {
		return nil
	}
	if owner, found := identity.Find(running.Members, d.Identity.MemberID); found && len(listed) > 0 && !owner.IsAt(s.URLs) {
		return fmt.Errorf("%s; %s belongs to member %s at %v, not to this one: check --data-dir and the mounts",
			v.Cause, d.Path, owner.Name, owner.PeerURLs)
	}
	if v.Harm == datadir.Damaged && d.HasIdentity() {
		return nil // The operator may have moved these files.
	}
	for _, m := range listed {
		if err := checkSameHome(m.Home, d.Home); err != nil {
			return fmt.Errorf("%s; %w; to give it a new, empty directory on purpose, replace it (etcdctl member remove %s, etcdctl member add)",
				v.Cause, err, identity.FormatID(m.ID))
		}
	}
	return nil
}

func checkSameHome(before, now identity.Home) error {
	switch {
	case before.Dir == "":
	case before.Dir != now.Dir:
		return fmt.Errorf("it kept its data in %q, not in %q: check --data-dir", before.Dir, now.Dir)
	case now.Mount != "" && now.Mount != before.Mount && strings.HasPrefix(before.Mount, strings.TrimSuffix(now.Mount, "/")+"/"),
		now.IsVolatile && !before.IsVolatile:
		return fmt.Errorf("it kept its data on a volume at %q, which is not there now: mount it", before.Mount)
	}
	return nil
}

// keepIdentity returns a step, and true, if the member's files are of more use than a copy of the others' would be.
func (s *Situation) keepIdentity(v *datadir.Verdict) (Step, bool) {
	if s.Exam == nil || s.Dir.IsReplacing() || v.Harm == datadir.Emptied {
		return Step{}, false
	}
	c := takeCensus(s.Dir.Identity, s.Peers)
	if mend := s.Exam.Mend; v.Harm == datadir.RolledBack || mend != nil && mend.IsBehind {
		if floor := s.floor(c); floor != nil {
			v.Harm = datadir.RolledBack
			return Step{Action: Resume, Floor: floor}, true
		}
	} else if mend != nil && !c.isUnclear && !c.hasMajority(c.sound) {
		return Step{Action: Mend}, true
	}
	for id, peer := range c.standings {
		if seen, ok := s.Dir.Seen.Value[id]; ok && v.Harm == datadir.Damaged && peer.HasLeader && peer.Mark.Born == seen.Born && peer.Mark.Before(seen) {
			v.Harm = datadir.Diverged
			v.Cause += fmt.Sprintf("; and member %s was rolled back, so this directory may have the last copy of some writes "+
				"(pebbledash salvage reads it)", identity.FormatID(id))
			return Step{Action: Condemn}, true
		}
	}
	return Step{}, false
}

// floor returns the best log of each group, if all voters are present and intact, and too many are rolled back for the
// others to repair them. That is a restore of volume snapshots. Otherwise it returns nil.
func (s *Situation) floor(c census) group.Ends {
	d := &s.Dir
	if s.Exam.Ends == nil || s.isAlone() || c.isUnclear || d.Origin.Err != nil || d.Seen.Err != nil {
		return nil
	}
	if len(c.voters) == 0 { // All members wait, so none has the list.
		for _, a := range s.Peers {
			if a.Standing != nil {
				c.voters[a.Standing.ID], c.voters[d.Identity.MemberID] = true, true
			} else if slices.Contains(d.Peers.Value, a.URL) || !d.Peers.IsPresent {
				return nil
			}
		}
	}
	if !c.voters[d.Identity.MemberID] || c.hasMajority(c.sound) {
		return nil
	}
	floor := maps.Clone(s.Exam.Ends)
	for id := range c.voters {
		peer := c.standings[id]
		if seen, ok := d.Seen.Value[id]; id == d.Identity.MemberID {
			continue
		} else if peer.Ends == nil || ok && peer.Mark.IsReborn(&seen) || d.Origin.Value.Admit(string(peer.origin.Encode())) != nil {
			return nil
		}
		for g, end := range peer.Ends {
			best := floor[g]
			if best.Term = max(best.Term, end.Term); best.Last.Before(end.Last) {
				best.Last = end.Last
			}
			floor[g] = best
		}
	}
	return floor
}

// advice returns what a person can do for a member that waits. It is empty, or begins with a separator.
func (s *Situation) advice() string {
	if slices.ContainsFunc(s.Peers, peerapi.Answer.HasLeader) {
		return ""
	}
	members, lost := len(s.Peers)+1, map[uint64]bool{}
	for _, a := range s.Peers {
		if a.Standing != nil && a.IsWaiting() {
			lost[a.Standing.ID] = true
		} else if a.Standing != nil && a.IsRunning() {
			members = len(a.Standing.Voters)
		}
	}
	if slices.ContainsFunc(s.Peers, peerapi.Answer.IsSilent) {
		return "; " + startOthers
	}
	if members < 2 || members-len(lost)-1 > members/2 {
		return "; if the others stay without a leader, see their logs and docs/operations/lost-quorum.md"
	}
	return "; too few members have usable data for a quorum: check that the right volumes are mounted; if they are, start the " +
		"member with the newest data once with --force-new-cluster (if it is damaged: pebbledash salvage --in-place " +
		"--force-new-cluster), and add the others to it; or restore a backup; an empty cluster needs a new --initial-cluster-token"
}
