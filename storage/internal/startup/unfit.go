package startup

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// ErrNoPeers means that the files of a cluster's only member are damaged.
var ErrNoPeers = errors.New("this member has no peers to repair it from")

// unfit decides for a member that cannot run on its files.
func (s *Situation) unfit(v datadir.Verdict) Step {
	v.OldID = cmp.Or(v.OldID, s.Dir.Identity.MemberID)
	v.ClusterID = cmp.Or(v.ClusterID, s.Dir.Identity.ClusterID)
	step := s.repair(&v)
	step.Verdict = &v
	return step
}

// repair may add to the verdict what the peers' answers show.
func (s *Situation) repair(v *datadir.Verdict) Step {
	d := &s.Dir
	if step, ok := s.awaitRestore(v); ok {
		return step
	}
	if err := s.checkOwner(v); err != nil {
		return refuse(err)
	}
	// Intact files may be of use to the cluster wherever they are, so their refusal must wait for keepIdentity.
	refusal, isMisplaced := s.checkPlace(v)
	if isMisplaced && !s.hasIntactFiles(v) {
		return refusal
	}
	if s.needsRecord(v) {
		v.Token = s.Token
		return Step{Action: RecordRepair}
	}
	hasNoSource := v.Harm == datadir.Damaged && len(v.Peers) == 0 && s.isAlone()
	isFailingOften := !d.IsReplacing() && len(datadir.Recent(d.Record.Repairs, s.Now)) >= datadir.MaxIncidents
	switch {
	case hasNoSource:
		return refusef("%s; %w: check that all volumes are mounted, and --data-dir; then restore a "+
			"backup, or accept the loss of what cannot be read: %s", v.Cause, ErrNoPeers, s.salvageCommand())
	case !s.AutoRepair && (!v.MayBeNew || !s.AsksToJoin(v)), s.Force, !v.IsRepairable():
		return refuse(v.AsError(d.Path))
	case isFailingOften:
		return refusef("%s; this member was repaired %d times within a day, so the disk is probably failing: replace "+
			"the disk, or move %s away to allow another repair", v.Cause, datadir.MaxIncidents, d.Path)
	case s.Peers == nil:
		return Step{Action: Ask, URLs: s.peerURLs(v.Peers...)}
	}
	if step, ok := s.keepIdentity(v); ok {
		return step
	}
	if isMisplaced {
		if !slices.ContainsFunc(s.Peers, peerapi.Answer.HasLeader) && !s.HasWaitedLong {
			return Step{Action: Wait, Reason: errors.New("the other members have no leader" + s.advice(v))}
		}
		return refusal
	}
	return s.replace(v)
}

// needsRecord reports whether a verdict must be stored before the next step. Damage shows again at the next start. All else
// is known only while certain peers run.
func (s *Situation) needsRecord(v *datadir.Verdict) bool {
	stored := s.Dir.Verdict()
	isStored := s.Dir.IsReplacing() || (stored != nil && stored.Files != nil)
	showsAgain := v.Harm == datadir.Damaged || v.Harm == datadir.Salvaging || v.MayBeNew
	return !isStored && !showsAgain
}

// replace decides for a member that needs a copy of the others' data, and may have it.
func (s *Situation) replace(v *datadir.Verdict) Step {
	d := &s.Dir
	if s.AsksToJoin(v) {
		if step, ok := s.checkJoin(); ok {
			return step
		}
	}
	running, err := s.Peers.Best(s.URLs)
	if err = cmp.Or(err, s.Refusal); err != nil {
		if s.HasWaitedLong && s.mightMissMount(v) {
			return refusef("%s; the other members cannot repair it; %w", v.Cause, errHiddenMount)
		}
		return Step{Action: Wait, Reason: fmt.Errorf("%w%s", err, s.advice(v))}
	}
	if !d.IsReplacing() {
		v.OldID = cmp.Or(v.OldID, d.Log.Owner)
		v.Peers = s.peerURLs(v.Peers...)
		v.HasStrayWrites = v.HasStrayWrites || (v.Harm != datadir.Emptied && !s.knows(running))
	}
	// The cluster tells a new store by the file SEEN. Without it, a cluster in which this member has never run may be one.
	self, isListed := identity.Find(running.Members, v.OldID)
	mightBeNewStore := isListed && !self.HasRun() && d.Seen.Err != nil
	if mightBeNewStore && v.Harm != datadir.Emptied {
		return Step{Action: Wait, Reason: ErrLastCopy}
	}
	return Step{Action: Replace, Cluster: running}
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

// keepIdentity returns a step, and true, if the member's files are of more use than a copy of the others' would be.
func (s *Situation) keepIdentity(v *datadir.Verdict) (Step, bool) {
	if s.Exam == nil || s.Dir.IsReplacing() || v.Harm == datadir.Emptied {
		return Step{}, false
	}
	peers := collectStates(s.Dir.Identity, s.Peers)
	if mend := s.Exam.Mend; v.Harm == datadir.RolledBack || (mend != nil && mend.IsBehind) {
		if floor := s.floor(peers); floor != nil {
			v.Harm = datadir.RolledBack
			return Step{Action: Resume, Floor: floor}, true
		}
	} else if mend != nil && !peers.isUnclear && !peers.hasMajority(peers.sound) {
		return Step{Action: Mend}, true
	}
	for id, peer := range peers.byID {
		if seen, ok := s.Dir.Seen.Value[id]; ok && v.Harm == datadir.Damaged && peer.HasLeader && peer.Mark.Born == seen.Born && peer.Mark.Before(seen) {
			v.Harm = datadir.Diverged
			v.Cause += fmt.Sprintf("; and member %s was rolled back, so this directory may have the last copy of some writes "+
				"(pebbledash salvage reads it)", identity.FormatID(id))
			return Step{Action: RecordRepair}, true
		}
	}
	return Step{}, false
}

// floor returns the best log of each group, if all voters are present and intact, and too many are rolled back for the
// others to repair them. That is a restore of volume snapshots. Otherwise it returns nil.
func (s *Situation) floor(peers peerStates) group.Ends {
	d := &s.Dir
	if s.Exam.Ends == nil || s.isAlone() || peers.isUnclear || d.Origin.Err != nil || d.Seen.Err != nil {
		return nil
	}
	if len(peers.voters) == 0 { // All members wait, so none has the list.
		for _, a := range s.Peers {
			if a.Standing != nil {
				peers.voters[a.Standing.ID] = true
				peers.voters[d.Identity.MemberID] = true
			} else if slices.Contains(d.Peers.Value, a.URL) || !d.Peers.IsPresent {
				return nil
			}
		}
	}
	if !peers.voters[d.Identity.MemberID] || peers.hasMajority(peers.sound) {
		return nil
	}
	floor := maps.Clone(s.Exam.Ends)
	for id := range peers.voters {
		peer := peers.byID[id]
		if seen, ok := d.Seen.Value[id]; id == d.Identity.MemberID {
			continue
		} else if peer.Ends == nil || (ok && peer.Mark.IsOtherLog(&seen)) || d.Origin.Value.Admit(string(peer.origin.Encode())) != nil {
			return nil
		}
		for g, end := range peer.Ends {
			best := floor[g]
			best.Term = max(best.Term, end.Term)
			if best.Last.Before(end.Last) {
				best.Last = end.Last
			}
			floor[g] = best
		}
	}
	return floor
}
