package startup

import (
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// This file chooses the advice that depends on the other members' answers. TestAdviceApplies checks it.

// startOthers is the advice while it is unknown whether the quorum is lost.
const startOthers = "start the other members on their volumes; if those are lost for good, see docs/operations/lost-quorum.md"

// advice returns what a person can do for a member that waits. It is empty, or begins with a separator.
func (s *Situation) advice(v *datadir.Verdict) string {
	if v.MayBeNew && s.AsksToJoin(v) {
		return s.adviseJoiner()
	}
	members := len(s.Peers) + 1
	lost := map[uint64]bool{}
	for _, a := range s.Peers {
		if a.Standing != nil && a.IsWaiting() {
			lost[a.Standing.ID] = true
		} else if a.Standing != nil && a.IsRunning() {
			members = len(a.Standing.Voters)
		}
	}
	const tooFew = "; too few members have usable data for a quorum: check that the right volumes are mounted"
	switch {
	case slices.ContainsFunc(s.Peers, peerapi.Answer.HasLeader):
		return ""
	case slices.ContainsFunc(s.Peers, peerapi.Answer.IsSilent):
		return "; " + startOthers
	case len(s.Peers) > 0 && v.IsEmpty() && !slices.ContainsFunc(s.Peers, peerapi.Answer.MayHaveData):
		return "; no member has data: check that the right volumes are mounted; if they are, restore a backup, or " +
			"begin an empty cluster: start all members with a new --initial-cluster-token"
	case members < 2 || members-len(lost)-1 > members/2:
		return "; if the others stay without a leader, see their logs and docs/operations/lost-quorum.md"
	case s.mightMissMount(v):
		return tooFew
	}
	return tooFew + "; if they are, start the member with the newest data once with --force-new-cluster (if it is damaged: " +
		"pebbledash salvage --in-place --force-new-cluster), and add the others to it as docs/operations/damage.md says; or restore a backup; " +
		"an empty cluster needs a new --initial-cluster-token"
}

// adviseNewPlace returns the advice for a member whose path or volume was changed on purpose.
func (s *Situation) adviseNewPlace(self identity.Info, members []identity.Info) string {
	name := self.Name
	isAmbiguous := slices.ContainsFunc(members, func(m identity.Info) bool { return m.Name == name && m.ID != self.ID })
	if isAmbiguous || !isPlainWord(name) {
		name = identity.FormatID(self.ID)
	}
	switch {
	case !slices.ContainsFunc(s.Peers, peerapi.Answer.HasLeader):
		return "if the new place is meant, " + startOthers
	case !s.AutoRepair:
		return fmt.Sprintf("to give it a new, empty directory on purpose, replace it (etcdctl member remove %s, etcdctl member add)",
			identity.FormatID(self.ID))
	}
	return "if the new place is meant, run this against the other members, and start this one again: pebbledash members repair " + name
}

// isPlainWord reports whether a text can be pasted into a command as one argument, which is not a flag.
func isPlainWord(text string) bool {
	isSpecial := func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("-_.", r)
	}
	return text != "" && text[0] != '-' && !strings.ContainsFunc(text, isSpecial)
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
