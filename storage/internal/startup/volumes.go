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

// checkRightFiles returns an error if the flags or the mounts lead to other files than the member's.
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
	for _, m := range listed {
		if err := s.checkSameHome(m.Home, v); err != nil {
			return fmt.Errorf("%s; %w; %s", v.Cause, err, s.adviseNewHome(m.ID))
		}
	}
	return nil
}

func (s *Situation) checkSameHome(before identity.Home, v *datadir.Verdict) error {
	d := &s.Dir
	hasOwnState := d.HasIdentity() && v.Harm != datadir.Emptied
	// If another member has started with its files on other volumes, the whole cluster is being restored there.
	if hasOwnState && (d.Log.Dir == "" || d.Log.Exists) && slices.ContainsFunc(s.Peers, peerapi.Answer.HasMoved) {
		return nil
	}
	if err := checkSamePlace("its data", "--data-dir", before.Data(), d.Home.Data(), hasOwnState); err != nil {
		return err
	}
	switch log := d.Home.Log; {
	case log.Dir == "":
	case before.Log.Dir != "":
		return checkSamePlace("its raft log", "--wal-dir", before.Log, log, hasOwnState && d.Log.Exists)
	case hasOwnState && !d.Log.Exists, log.IsVolatile && !d.Home.IsVolatile:
		return fmt.Errorf("the cluster does not know that it kept its raft log in %q: check --wal-dir, and mount its volume", log.Dir)
	}
	return nil
}

// checkSamePlace compares a directory with the one in which the member has last served. hasOwnFiles is set if the
// directory holds files of this member, even old or damaged ones. Their path then does not matter.
func checkSamePlace(content, flag string, before, now identity.Place, hasOwnFiles bool) error {
	switch {
	case before.Dir == "":
	case before.Dir != now.Dir && !hasOwnFiles:
		return fmt.Errorf("it kept %s in %q, not in %q: check %s", content, before.Dir, now.Dir, flag)
	case now.LacksVolume(before):
		return fmt.Errorf("it kept %s in %q, on a volume that is not there now: mount it", content, before.Dir)
	}
	return nil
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
