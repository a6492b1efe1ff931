package startup

import (
	"errors"
	"fmt"
	"slices"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// This file tells a lost disk, which is repaired, from a wrong flag or a missing mount, which a repair would hide.

// checkOwner returns an error if the flags or the mounts lead to the files of another member.
func (s *Situation) checkOwner(v *datadir.Verdict) error {
	d := &s.Dir
	running, silence := s.Peers.Best(s.URLs)
	listed := identity.At(running.Members, s.URLs)
	if _, isOurs := identity.Find(listed, d.Log.Owner); silence == nil && d.Log.Exists && !isOurs && !d.IsOwnID(d.Log.Owner) {
		return s.errForeignLog()
	}
	if owner, found := identity.Find(running.Members, d.Identity.MemberID); found && len(listed) > 0 && !owner.IsAt(s.URLs) && !d.IsReplacing() {
		return fmt.Errorf("%s; %s belongs to member %s at %v, not to this one: check --data-dir and the mounts",
			v.Cause, d.Path, owner.Name, owner.PeerURLs)
	}
	return nil
}

// checkPlace returns a refusal, and true, unless the member may be repaired where it is: in each place it must either have
// its own files, or be known to belong.
func (s *Situation) checkPlace(v *datadir.Verdict) (Step, bool) {
	d := &s.Dir
	members := s.newestList()
	listed := identity.At(members, s.URLs)
	if len(listed) == 0 || !listed[0].HasRun() || d.IsReplacing() || !v.IsRepairable() {
		return Step{}, false
	}
	m := listed[0]
	isFromHome := d.Identity.MemberID == m.ID && d.Arrival != 0 && d.Arrival == m.Home.Arrival
	hasState := isFromHome && v.Harm != datadir.Emptied
	isLogApart := m.Home.Log.Dir != "" || d.Home.Log.Dir != ""
	hasLog := hasState && (!isLogApart || s.hasIntactFiles(v))
	var change string
	switch isDataKnown, isLogKnown := m.Home.Admits(d.Home); {
	case !hasState && !isDataKnown:
		change = describeChange("data", "--data-dir", m.Home.Place, d.Home.Place, m.Home.IsPermitted)
	case !hasLog && !isLogKnown:
		change = describeChange("raft log", "--wal-dir", m.Home.LogPlace(), d.Home.LogPlace(), m.Home.IsPermitted)
	default:
		return Step{}, false
	}
	step := refusef("%s; %s; %s", v.Cause, change, s.adviseNewPlace(m, members))
	step.Report = &peerapi.PlaceReport{ID: m.ID, Home: d.Home}
	return step, true
}

// newestList returns the member list of a peer that lists this member. A peer without a leader may be out of date.
func (s *Situation) newestList() (members []identity.Info) {
	for _, a := range s.Peers.Running() {
		switch {
		case !a.Has(s.URLs):
		case a.HasLeader():
			return a.Members
		case members == nil:
			members = a.Members
		}
	}
	return members
}

// hasIntactFiles reports whether the member's state and log are readable, and at worst out of date.
func (s *Situation) hasIntactFiles(v *datadir.Verdict) bool {
	return v.Harm != datadir.Emptied && s.Exam != nil && s.Exam.Ends != nil
}

func describeChange(content, flag string, known, now identity.Place, isPermitted bool) string {
	switch isSameDir := now.Dir == known.Dir; {
	case isPermitted:
		return fmt.Sprintf("an operator has permitted a repair of its %s in %s, not in %s: check which of them is meant",
			content, known.Describe(), now.Describe())
	case isSameDir && now.IsVolatile && known.IsVolatile:
		return fmt.Sprintf("it keeps its %s in %s, which is lost at each restart: mount a persistent volume there", content, now.Describe())
	case isSameDir && now.Mount == known.Mount && (now.Inside == "" || known.Inside == ""):
		return fmt.Sprintf("it cannot tell whether %q is on the volume that held its %s, because this start or the last could "+
			"not read /proc/self/mountinfo: check the mounts", now.Dir, content)
	}
	return fmt.Sprintf("it kept its %s in %s, not in %s: check %s and the mounts", content, known.Describe(), now.Describe(), flag)
}

// MountTimeouts is the number of election timeouts after which a member gives up waiting, if it lacks its files and
// cannot see a volume that is mounted late.
const MountTimeouts = 30

// errHiddenMount ends such a member.
var errHiddenMount = errors.New("stopping, because a container sees a disk that is mounted late only after a restart: " +
	"check that all volumes are mounted; if the data is lost for good, see docs/operations/lost-quorum.md")

// mightMissMount reports whether the member's files could be on a volume that only a new container would see, while the
// others cannot do without them.
func (s *Situation) mightMissMount(v *datadir.Verdict) bool {
	d := &s.Dir
	lacksState := !d.HasIdentity() || v.IsEmpty()
	isHidden := (lacksState && d.HidesMounts) || (!d.Log.Exists && d.Log.HidesMounts)
	return isHidden && !slices.ContainsFunc(s.Peers, peerapi.Answer.HasLeader)
}
