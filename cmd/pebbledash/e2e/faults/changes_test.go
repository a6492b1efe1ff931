//go:build linux

package faults

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// voterSet tracks which members are voters, according to the responses to membership changes.
type voterSet struct {
	// voters lists the current voters, oldest first.
	voters []*member
	// oldVoters lists the voters from before the last membership change. A member still counts these as the
	// voters until it learns of the change. Once all members know of the change, oldVoters equals voters.
	oldVoters []*member
}

func (v *voterSet) forgetOldVoters() { v.oldVoters = v.voters }

func (v *voterSet) change(voters []*member) { v.oldVoters, v.voters = v.voters, voters }

// isQuorumInBoth reports whether the given members are a majority of the voters, both before and after the last
// membership change. If so, they can elect a leader even if they have not learned of the change.
func (v *voterSet) isQuorumInBoth(some []*member) bool {
	return server.IsMajority(some, v.voters) && server.IsMajority(some, v.oldVoters)
}

// isQuorumInEither reports whether the given members are a majority of the voters, either before or after the last
// membership change.
func (v *voterSet) isQuorumInEither(some []*member) bool {
	return server.IsMajority(some, v.voters) || server.IsMajority(some, v.oldVoters)
}

func without(members []*member, m *member) []*member {
	return slices.DeleteFunc(slices.Clone(members), func(o *member) bool { return o == m })
}

// The kinds of membership changes.
const (
	memberAdded    = "addition"
	memberPromoted = "promotion"
	memberRemoved  = "removal"
)

// membershipStep is one step of adding or removing a member.
type membershipStep struct {
	change string // addition, promotion or removal; "" if the membership does not change
	do     func(context.Context) error
}

// perform runs the steps in order. Before each membership change it records the applied index of the group core.
func (s *session) perform(ctx context.Context, steps []membershipStep) error {
	for _, st := range steps {
		if st.change != "" && s.target == server.Pebbledash {
			up := slices.IndexFunc(s.voters, func(m *member) bool { return m.up.Load() })
			metrics, err := readMember(ctx, s.cluster, s.voters[max(up, 0)], s.groupMetrics)
			if err != nil {
				return err
			}
			s.indexBeforeChange = uint64(metrics[metricApplied][core])
		}
		limited, cancel := context.WithTimeout(ctx, waitTimeout)
		err := st.do(limited)
		if cancel(); err != nil {
			return err
		}
	}
	return nil
}

// nonMembers returns the members that are outside the cluster: removed, or not yet added.
func (s *session) nonMembers() []*member {
	return slices.DeleteFunc(slices.Clone(s.members), func(m *member) bool { return !m.leaving.Load() })
}

// addMemberSteps returns the steps that add m to the cluster as a new member. If learner is true, m joins as a learner
// and is then promoted.
func (s *session) addMemberSteps(m *member, learner bool) []membershipStep {
	var id uint64
	steps := []membershipStep{{memberAdded, func(ctx context.Context) error {
		if err := s.admin().Add(ctx, s.peerURL(m), learner); err != nil {
			return fmt.Errorf("add a member at place %d: %w", m.node, err)
		}
		if !learner {
			s.change(append(slices.Clone(s.voters), m))
		}
		return nil
	}}, {"", func(ctx context.Context) (err error) {
		id, err = s.join(ctx, m, s.admin())
		return err
	}}}
	if !learner {
		return steps
	}
	return append(steps, membershipStep{memberPromoted, func(ctx context.Context) error {
		if err := s.admin().Promote(ctx, id); err != nil {
			return fmt.Errorf("promote %s: %w", m.name, err)
		}
		s.change(append(slices.Clone(s.voters), m))
		return nil
	}})
}

// removeMemberSteps returns the steps that remove m from the cluster and leave its place vacant.
func (s *session) removeMemberSteps(m *member) []membershipStep {
	return []membershipStep{{memberRemoved, func(ctx context.Context) error {
		m.leaving.Store(true)
		if err := s.admin().Remove(ctx, s.peerURL(m)); err != nil {
			return fmt.Errorf("remove %s: %w", m.name, err)
		}
		s.change(without(s.voters, m))
		return nil
	}}, {"", func(context.Context) error { return s.destroy(m) }}}
}

// destroy kills a member and deletes its data.
func (s *session) destroy(m *member) error {
	return errors.Join(s.kill(m), os.RemoveAll(m.srv.DataDir()))
}

// admin returns the connections to the running voters.
func (s *session) admin() etcdclient.Admin {
	return adminOf(slices.DeleteFunc(slices.Clone(s.voters), func(m *member) bool { return !m.up.Load() || m.leaving.Load() })...)
}

// awaitMembership waits until all members know of the last membership change, and checks that the cluster lists the
// expected voters.
func (s *session) awaitMembership(ctx context.Context) error {
	for range 2 {
		// Write in two rounds, so that every log on disk shows the membership change as committed. A member saves a new
		// commit index with its next write to the log.
		if err := s.ensureAllRunning(ctx); err != nil {
			return err
		}
		if err := s.writeSlowly(ctx); err != nil {
			return err
		}
	}
	s.forgetOldVoters()
	var want, got []string
	for _, m := range s.voters {
		want = append(want, s.peerURL(m))
	}
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	members, err := s.admin().Members(ctx)
	if err != nil {
		return err
	}
	for _, m := range members {
		if !m.IsLearner {
			got = append(got, m.PeerURLs...)
		}
	}
	slices.Sort(want)
	slices.Sort(got)
	if !slices.Equal(want, got) {
		s.Violation("the voters are %v, want %v", got, want)
	}
	return nil
}
