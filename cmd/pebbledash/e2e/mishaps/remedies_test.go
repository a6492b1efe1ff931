package mishaps

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
)

// A remedy is an operator's answer to a member's words. via is a member that serves, or nil. It returns false
// if it does not apply.
type remedy struct {
	words string
	apply func(s *site, h, via *host, said string) bool
}

// remedies is sorted from the mildest to the harshest.
var remedies = []remedy{
	{`check --data-dir|check both flags|correct the flag|used by only one member|check that all volumes`, (*site).correctFlags},
	{repairCommand, (*site).permitRepair},
	{`start the other members|a majority of the members must be running|cannot reach its members|cannot reach the other members`, (*site).startOthers},
	{`pebbledash salvage --in-place (--wal-dir=\S+ )?/\S+`, (*site).salvage},
	{`another process still runs`, (*site).stopDouble},
	{`must list exactly|etcdctl member add|--initial-cluster-state=existing`, (*site).rejoin},
	{`move [^;"]* away|empty the directory|empty that one's data directory|data directory can be deleted|belongs to member`, (*site).rejoin},
	{`--force-new-cluster|lost-quorum\.md|restore (a backup|all members|the whole cluster)|new --initial-cluster-token`, (*site).recoverQuorum},
}

// repairCommand matches the command that a member names if it is not known to belong where it is.
const repairCommand = `pebbledash members repair \w+`

// permitRepair runs that command against a member that serves.
func (s *site) permitRepair(h, via *host, command string) bool {
	if via == nil {
		return false
	}
	out, err := exec.CommandContext(s.t.Context(), h.program, append(strings.Fields(command)[1:], "--endpoints="+via.client)...).CombinedOutput()
	s.t.Logf("%s: %s", command, out)
	if bytes.Contains(out, []byte("if that is the wrong process, stop it")) {
		return s.stopDouble(h, via, command)
	}
	return err == nil
}

// followAdvice does what the members say, until all serve.
func (s *site) followAdvice() {
	const maxRemedies = 12
	for applied := 0; ; applied++ {
		isDone := false
		require.True(s.t, within(hangTimeout, func() bool {
			serving := s.serving()
			isDone = len(serving) == len(s.wanted())
			return isDone || s.applyOneRemedy(serving)
		}), "a member neither serves nor names a remedy that applies")
		if isDone {
			return
		}
		require.Less(s.t, applied, maxRemedies, "the remedies do not work")
		s.keepingWrites(func() { s.settle(patience * time.Duration(2+applied)) })
	}
}

func (s *site) applyOneRemedy(serving map[*host][]string) bool {
	via := s.fullest()
	for _, r := range remedies {
		for _, h := range s.wanted() {
			if said := regexp.MustCompile(r.words).FindString(h.complaints()); serving[h] == nil && said != "" && r.apply(s, h, via, said) {
				s.t.Logf("remedy: %s says %q", h.name, said)
				return true
			}
		}
	}
	s.startWanted()
	return false
}

func (s *site) correctFlags(_, _ *host, _ string) (applies bool) {
	for _, h := range s.hosts {
		if h.mistake != nil {
			s.stop(h)
			h.mistake = nil
			applies = true
		}
	}
	return applies
}

func (s *site) startOthers(_, via *host, _ string) (applies bool) {
	for _, h := range s.hosts {
		if via == nil && h.process != nil && !h.isWanted {
			h.isWanted = true
			applies = true
		}
	}
	return applies
}

// stopDouble takes the volume away from another host that runs as this host's member.
func (s *site) stopDouble(h, _ *host, _ string) bool {
	for other := range s.serving() {
		version, _ := os.ReadFile(other.volume + "/data/member/VERSION")
		if other != h && bytes.Contains(version, fmt.Appendf(nil, `"member_id": "%x"`, s.members(other)[h])) {
			s.stop(other)
			s.moveAway(other)
			return true
		}
	}
	return false
}

func (s *site) salvage(h, _ *host, command string) bool {
	s.kill(h)
	out, err := exec.CommandContext(s.t.Context(), h.program, strings.Fields(command)[1:]...).CombinedOutput()
	if bytes.Contains(out, []byte("no key can be read")) {
		return false
	}
	require.NoError(s.t, err, "%s", out)
	return true
}

func (s *site) rejoin(h, via *host, said string) bool {
	if via == nil {
		return false
	}
	isMoved := strings.Contains(h.complaints(), "on purpose, replace it")
	s.stop(h)
	if !strings.Contains(said, "etcdctl member add") || isMoved {
		s.moveAway(h)
	}
	if isMoved {
		s.remove(via, h)
	}
	s.add(via, h)
	return true
}

// recoverQuorum follows docs/operations/lost-quorum.md: it continues with the best member that can, or restores the snapshot.
func (s *site) recoverQuorum(_, via *host, _ string) bool {
	if via != nil {
		return false
	}
	s.correctFlags(nil, nil, "")
	candidates := s.wanted()
	hasServed := false
	slices.SortStableFunc(candidates, func(a, b *host) int { return len(b.keys) - len(a.keys) })
	s.keepingWrites(func() { hasServed = slices.ContainsFunc(candidates, s.force) })
	if !hasServed {
		h := s.wanted()[0]
		s.moveAway(h)
		s.configure("new", []*host{h}, h)
		s.restore(h)
	}
	return true
}
