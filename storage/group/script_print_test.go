package group_test

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pebbledash/pebbledash/storage/group"
)

// scriptPrinter collects a script's output.
type scriptPrinter struct {
	out strings.Builder
	// known holds the last printed state of each running replica.
	known map[replica]replicaState
	// sequencers are the members that consider themselves the sequencer.
	sequencers map[uint64]bool
}

// replica identifies one group's replica on a member.
type replica struct {
	member uint64
	group  int
}

// replicaState is a copy of a replica's state at one moment, for printing.
type replicaState struct {
	leader, term     uint64
	voters, learners []uint64
	inFlight         []string
	// truncated is the index just before the log's first entry.
	truncated uint64
	// terms holds the term of each entry in the log.
	terms           []uint64
	commit, applied uint64
	// epoch, number and pieces identify the last entry that took effect (docs/protocol.md, section 2).
	epoch, number, pieces uint64
}

func (k replicaState) last() uint64 { return k.truncated + uint64(len(k.terms)) }

func (p *scriptPrinter) printf(format string, args ...any) { fmt.Fprintf(&p.out, format+"\n", args...) }

func (p *scriptPrinter) take() string {
	defer p.out.Reset()
	return p.out.String()
}

// forget discards the status that was last printed for a member.
func (p *scriptPrinter) forget(member uint64) {
	for r := range p.known {
		if r.member == member {
			delete(p.known, r)
		}
	}
	delete(p.sequencers, member)
}

// printChanges prints the changes since the last call.
func (s *script) printChanges() {
	p := &s.printer
	if p.known == nil {
		p.known = map[replica]replicaState{}
		p.sequencers = map[uint64]bool{}
	}
	for _, m := range s.c.members {
		if !m.up {
			continue
		}
		for g := range m.groups {
			r := replica{m.id, g}
			before, ran := p.known[r]
			now := s.stateOf(m, g)
			p.known[r] = now
			what := formatStartState(now)
			if ran {
				what = s.changes(m, g, before, now)
			}
			if len(what) > 0 {
				p.printf("%s %s: %s", m.name(), s.groups[g], strings.Join(what, "; "))
			}
		}
		if m.isSequencer != p.sequencers[m.id] {
			p.sequencers[m.id] = m.isSequencer
			if epoch, _ := m.sequencer.Epoch(); m.isSequencer {
				p.printf("%s is the sequencer of epoch %d", m.name(), epoch)
			} else {
				p.printf("%s is not the sequencer any more", m.name())
			}
		}
	}
	s.calls = slices.DeleteFunc(s.calls, func(k *scriptCall) bool {
		switch {
		case !k.ended:
			return false
		case k.err != nil:
			p.printf("%s: %v", k.name, k.err)
		case k.kind == callSerializableRead:
			p.printf("%s: found %d at revision %d", k.name, len(k.res.KVs), k.res.Revision)
		default:
			p.printf("%s: revision %d", k.name, k.res.Revision)
		}
		return true
	})
}

func (s *script) stateOf(m *member, g int) replicaState {
	mg := m.groups[g]
	log := m.logOf[g]
	status := mg.Status()
	applied := m.stores[g].Applied()
	replicas := mg.Replicas()
	now := replicaState{
		leader: status.Leader, term: status.Term, commit: status.Commit,
		voters: replicas.Voters, learners: replicas.Learners, inFlight: mg.DescribeInFlight(s.keys),
		applied: applied.Index, epoch: applied.Epoch, number: applied.EntryNumber, pieces: uint64(len(m.stores[g].Staged())),
	}
	first, err := log.FirstIndex()
	must(err)
	last, err := log.LastIndex()
	must(err)
	now.truncated = first - 1
	for i := first; i <= last; i++ {
		term, err := log.Term(i)
		must(err)
		now.terms = append(now.terms, term)
	}
	return now
}

// formatStartState returns the lines that describe a replica that has just started.
func formatStartState(now replicaState) []string {
	if now.last() == 0 {
		return []string{"knows nothing"}
	}
	return []string{
		fmt.Sprintf("log up to %d", now.last()), fmt.Sprintf("committed up to %d", now.commit),
		fmt.Sprintf("applied up to %d", now.applied), formatMembers(now),
	}
}

func formatMembers(k replicaState) string {
	name := func(ids []uint64) (s string) {
		for _, id := range ids {
			s += fmt.Sprintf(" m%d", id)
		}
		return s
	}
	if len(k.learners) > 0 {
		return "voters" + name(k.voters) + ", learners" + name(k.learners)
	}
	return "voters" + name(k.voters)
}

// changes describes the differences between two states of a replica.
func (s *script) changes(m *member, g int, before, now replicaState) (all []string) {
	add := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	if now.leader != before.leader || now.term != before.term {
		switch now.leader {
		case 0:
			add("has no leader in term %d", now.term)
		case m.id:
			add("leads in term %d", now.term)
		default:
			add("follows m%d in term %d", now.leader, now.term)
		}
	}
	var proposes []string
	for _, e := range now.inFlight {
		if !slices.Contains(before.inFlight, e) {
			proposes = append(proposes, e)
		}
	}
	if len(proposes) > 0 {
		add("proposes %s", strings.Join(slices.Compact(proposes), ", "))
	}
	switch {
	case now.truncated > before.last():
		add("begins its log anew behind %d", now.truncated)
	case now.truncated > before.truncated:
		add("truncates its log up to %d", now.truncated)
	}
	var logs runs
	for i := now.truncated + 1; i <= now.last(); i++ {
		if i <= before.truncated || i > before.last() || before.terms[i-before.truncated-1] != now.terms[i-now.truncated-1] {
			logs.add(i, " ("+s.entry(m, g, i).Text+")")
		}
	}
	if len(logs) > 0 {
		add("logs %s", logs)
	}
	if now.commit > before.commit {
		add("commits %d", now.commit)
	}
	if now.last() < now.applied || (now.truncated > before.applied && now.applied > before.applied) {
		if now.applied > before.applied {
			add("replaces its state by that of %d", now.applied)
		}
	} else {
		all = append(all, s.applied(m, g, before, now)...)
	}
	if formatMembers(now) != formatMembers(before) {
		add("%s", formatMembers(now))
	}
	return all
}

func (s *script) entry(m *member, g int, index uint64) group.EntryDescription {
	entries, err := m.logOf[g].Entries(index, index+1, 1<<30)
	must(err)
	return group.Describe(entries[0], s.keys)
}

// applied describes the entries that a replica has applied or dropped. It also checks that the replica has followed the
// rules for dropping entries (docs/protocol.md, section 2).
func (s *script) applied(m *member, g int, before, now replicaState) (all []string) {
	at := before
	var done runs
	for i := before.applied + 1; i <= now.applied; i++ {
		e := s.entry(m, g, i)
		what := "applies"
		switch next := e.Epoch == at.epoch && e.Number == at.number+1 && e.Pieces == at.pieces; {
		case e.Kind == 0: // an entry of raft itself
		case e.Kind == group.KindFence && e.Epoch > at.epoch:
			at.epoch = e.Epoch
			at.number = 0
			at.pieces = 0
		case e.Kind == group.KindFence || !next:
			what = "drops"
		case e.Kind == group.KindPiece:
			what = "keeps"
			at.pieces++
		default:
			at.number = e.Number
			at.pieces = 0
		}
		done.add(i, what)
	}
	if at.epoch != now.epoch || at.number != now.number || at.pieces != now.pieces {
		violated("%s is at %d.%d, which should be %d.%d", m.name(), now.epoch, now.number, at.epoch, at.number)
	}
	for _, r := range done {
		all = append(all, r.description+" "+r.indexes())
	}
	return all
}

// runs are ranges of consecutive indexes, each with a description.
type runs []run

type run struct {
	from, to    uint64
	description string
}

func (rs *runs) add(index uint64, description string) {
	if n := len(*rs); n > 0 && (*rs)[n-1].description == description {
		(*rs)[n-1].to = index
		return
	}
	*rs = append(*rs, run{index, index, description})
}

func (r run) indexes() string {
	if r.from == r.to {
		return strconv.FormatUint(r.from, 10)
	}
	return fmt.Sprintf("%d-%d", r.from, r.to)
}

// String describes each run.
func (rs runs) String() string {
	var all []string
	for _, r := range rs {
		all = append(all, r.indexes()+r.description)
	}
	return strings.Join(all, ", ")
}
