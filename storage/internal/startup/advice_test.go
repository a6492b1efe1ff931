package startup

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// product returns all situations that have one choice from each list.
func product(lists ...[]string) []string {
	all := []string{""}
	for _, choices := range lists {
		var longer []string
		for _, words := range all {
			for _, choice := range choices {
				longer = append(longer, words+" "+choice)
			}
		}
		all = longer
	}
	return all
}

// TestAdviceApplies checks each advice of a destructive step against the facts, for every kind of unfit member.
func TestAdviceApplies(t *testing.T) {
	hasLeader := func(s Situation) bool {
		return len(s.Peers) > 0 && (s.Peers[0].HasLeader() || s.Peers[1].HasLeader())
	}
	isQuorumLost := func(s Situation) bool {
		return CheckQuorumLost(healthy().Dir.Identity, s.Peers, false) == nil && !s.Peers[0].IsSilent() && !s.Peers[1].IsSilent()
	}
	rules := []struct {
		advice  *regexp.Regexp
		applies func(Situation, datadir.Verdict) bool
		seen    int
	}{
		{advice: regexp.MustCompile(`with --force-new-cluster`), applies: func(s Situation, v datadir.Verdict) bool {
			someHasData := !v.IsEmpty() || s.Peers[0].MayHaveData() || s.Peers[1].MayHaveData()
			return v.Harm == datadir.Diverged || (isQuorumLost(s) && someHasData && !s.mightMissMount(&v))
		}},
		{advice: regexp.MustCompile(`new --initial-cluster-token`), applies: func(s Situation, _ datadir.Verdict) bool { return isQuorumLost(s) }},
		{advice: regexp.MustCompile(`salvage --in-place /`), applies: func(s Situation, _ datadir.Verdict) bool { return s.isAlone() }},
		{advice: regexp.MustCompile(`members repair`), applies: func(s Situation, _ datadir.Verdict) bool { return hasLeader(s) && s.AutoRepair }},
		{advice: regexp.MustCompile(`on purpose, replace it`), applies: func(s Situation, _ datadir.Verdict) bool { return hasLeader(s) }},
	}
	for _, words := range product(
		[]string{"empty", "empty said-emptied", "said-emptied with-writes", "said-rolled-back", "said-diverged", "damaged", "damaged lost-log"},
		[]string{"", "--other-dir", "unmounted", "container", "container overdue", "alone", "--no-repair", "unmounted --no-repair"},
		[]string{"", "refused"},
		[]string{"", "electing", "b-down", "b-bad-certificate", "b-emptied", "b-rolled-back", "all-down", "all-emptied", "all-older-release"},
	) {
		s := situationOf(words)
		step := Next(s)
		if step.Reason == nil || step.Verdict == nil {
			continue
		}
		require.NotRegexp(t, `(delete|empty) (its|the|this) (data )?directory`, step.Reason.Error(), words)
		for i, rule := range rules {
			if rule.advice.MatchString(step.Reason.Error()) {
				rules[i].seen++
				require.True(t, rule.applies(s, *step.Verdict), "%s: %v", strings.TrimSpace(words), step.Reason)
			}
		}
	}
	for _, rule := range rules {
		require.Positive(t, rule.seen, "nothing advises %q", rule.advice)
	}
}

func emptiedPeer(a *peerapi.Answer) {
	waits(false)(a)
	a.Standing.IsEmpty = true
}
