package member

import (
	"cmp"
	"math"
	"slices"
	"sync"

	"github.com/pebbledash/pebbledash/pkg/tracing"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/evaluate/codec"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// Requests that have come together at a member that is not the sequencer go there together, and
// are done there together with its own. Nobody has a goroutine for one of them. It is doThere and
// serveDo for many.

// forwarded is a request that the sequencer is asked to do, at the member that asks.
type forwarded struct {
	peer.AsyncCall
	member   *Member
	proposal *group.Proposal
	checked  TableVersion
	// revision is the answer's. The caller is told once this member shows it.
	revision int64
	// abandoned says that the caller does not wait any more. Member.unshown's lock guards it.
	abandoned bool
}

// Abandoned implements group.Executor.
func (f *forwarded) Abandoned() {
	f.GiveUp()
	f.member.unshown.abandon(f)
}

// addAway adds a request that the sequencer is to do.
func (t *WriteBatch) addAway(l *group.Proposal, checked TableVersion) bool {
	if t.member.peers == nil || !isShort(l.Op) {
		return false
	}
	f := &forwarded{member: t.member, proposal: l, checked: checked}
	f.Caller = f
	l.Executor = f
	t.away = append(t.away, f)
	return true
}

// isShort says whether a request is of the kinds that others may have to wait for.
func isShort(op evaluate.Op) bool {
	switch op.(type) {
	case *evaluate.Put, *evaluate.DeleteRange, *evaluate.Txn:
		return !evaluate.DeletesRanges(op)
	}
	return false
}

// forward asks the sequencer. Its answers come to returned.
func (m *Member) forward(fs []*forwarded) {
	const head = 64 // about what stands before key and value
	size := 0
	for _, f := range fs {
		size += f.proposal.Size() + head
	}
	buf := make([]byte, 0, size)
	calls := make([]*peer.AsyncCall, len(fs))
	for i, f := range fs {
		start := len(buf)
		f.Method = methodDo
		if f.checked.Table != "" {
			f.Method = methodDoChecked
			buf = f.checked.append(buf)
		}
		buf = codec.AppendOp(buf, f.proposal.Op)
		f.Payload = buf[start:len(buf):len(buf)]
		m.trace(f.proposal.Context()).Mark(tracing.Forwarded)
		calls[i] = &f.AsyncCall
	}
	m.peers.CallAsync(m.remoteSequencer(), calls) // Calls to member 0 fail as not sent.
}

// returned is told of the sequencer's answers.
func (m *Member) returned(calls []*peer.AsyncCall) {
	var failed []*group.Proposal
	done := make([]*forwarded, 0, len(calls))
	var newest int64
	for _, c := range calls {
		f := c.Caller.(*forwarded)
		m.trace(f.proposal.Context()).Mark(tracing.Returned)
		reply, err := c.Outcome()
		var res evaluate.Result
		switch {
		case err == nil:
			res, err = codec.DecodeResult(reply)
		case m.stopCtx.Err() != nil:
			err = group.ErrStopped
		default:
			err = fromRemote(err)
		}
		f.proposal.Answer(res, err)
		if err != nil {
			failed = append(failed, f.proposal)
			continue
		}
		f.revision = res.Revision
		newest = max(newest, res.Revision)
		done = append(done, f)
	}
	group.Notify(failed)
	if len(done) > 0 {
		m.line.Saw(newest)
		m.unshown.add(done)
		m.showAnswers() // The closed revision may have come before.
		if m.stopCtx.Err() != nil {
			m.endAnswers() // So may the end.
		}
	}
}

// showAnswers tells those whose changes this member shows by now.
func (m *Member) showAnswers() {
	shown := m.unshown.upTo(m.line.Closed())
	for _, p := range shown {
		m.trace(p.Context()).Mark(tracing.Ready)
	}
	group.Notify(shown)
}

// endAnswers tells those whose changes this member will not show any more.
func (m *Member) endAnswers() {
	rest := m.unshown.upTo(math.MaxInt64)
	for _, p := range rest {
		p.Answer(evaluate.Result{}, group.ErrStopped)
	}
	group.Notify(rest)
}

// unshown are requests that the sequencer has answered, and whose changes this member does not show
// yet, which may take as long as its disk stands still. Those who give up meanwhile are forgotten.
type unshown struct {
	mu   sync.Mutex   // guards the fields below; nothing is taken after it
	list []*forwarded // by revision
	// abandoned is how many have given up since they were last taken out of list, or more.
	abandoned int
}

func isAbandoned(f *forwarded) bool { return f.abandoned }

// abandon forgets a request, at the latest when half of those that are kept have been given up.
func (u *unshown) abandon(f *forwarded) {
	u.mu.Lock()
	defer u.mu.Unlock()
	f.abandoned = true
	if u.abandoned++; u.abandoned > len(u.list)/2 {
		u.list, u.abandoned = slices.DeleteFunc(u.list, isAbandoned), 0
	}
}

func byRevision(a, b *forwarded) int { return cmp.Compare(a.revision, b.revision) }

func (u *unshown) add(fs []*forwarded) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if fs = slices.DeleteFunc(fs, isAbandoned); len(fs) == 0 {
		return
	}
	sorted := len(u.list) == 0 || u.list[len(u.list)-1].revision <= fs[0].revision
	u.list = append(u.list, fs...)
	if !sorted || !slices.IsSortedFunc(fs, byRevision) {
		slices.SortFunc(u.list, byRevision)
	}
}

// upTo takes out those up to a revision.
func (u *unshown) upTo(revision int64) []*group.Proposal {
	u.mu.Lock()
	defer u.mu.Unlock()
	var shown []*group.Proposal
	for _, f := range u.list {
		if f.revision > revision {
			break
		}
		shown = append(shown, f.proposal)
	}
	rest := copy(u.list, u.list[len(shown):])
	clear(u.list[rest:])
	u.list = u.list[:rest]
	return shown
}

// served is a request that another member has passed on, at the sequencer.
type served struct {
	group.Proposal
	call *peer.Incoming
}

// maxServedBytes is how long a request may be that is decoded by who reads the connection, and about
// how long an answer that is encoded by who has committed it: others wait for them.
const maxServedBytes = 64 << 10

// serveBatch takes what another member asks, all of one frame.
func (m *Member) serveBatch(_ uint64, calls []*peer.Incoming) {
	all := m.NewWriteBatch()
	for _, c := range calls {
		if !m.serveLater(&all, c) {
			c.Serve()
		}
	}
	all.Submit()
}

// serveLater adds a request to those that the sequencer does together. It returns false if handler's
// Call has to answer.
func (m *Member) serveLater(all *WriteBatch, c *peer.Incoming) bool {
	payload, checked := c.Payload(), TableVersion{}
	if !m.isSequencer.Load() || len(payload) > maxServedBytes {
		return false
	}
	var err error
	switch c.Method() {
	case methodDo:
	case methodDoChecked:
		checked, payload, err = decodeTableVersion(payload)
	default:
		return false
	}
	if err != nil {
		return false
	}
	op, err := codec.DecodeOp(payload)
	if err != nil || !isShort(op) {
		return false
	}
	ctx := c.Context()
	if _, ok := op.(*evaluate.Put); !ok { // whose answer has one key and value at most
		ctx = evaluate.WithMaxAnswer(ctx, m.cfg.MaxAnswerBytes)
	}
	s := &served{call: c}
	s.Caller = s
	s.Set(ctx, op, answersAway{m})
	return all.addHere(&s.Proposal, checked)
}

// answersAway answers other members.
type answersAway struct{ m *Member }

// Finished implements group.Listener.
func (answersAway) Finished(ps []*group.Proposal) {
	var answers peer.Answers
	var buf []byte
	for _, p := range ps {
		s := p.Caller.(*served)
		res, err := p.Outcome()
		switch {
		case err != nil && isForDo(err):
			s.call.Serve()
		case err != nil:
			answers.Add(s.call, nil, toRemote(err))
		case res.Bytes() > maxServedBytes:
			go s.answerAlone() // That may take long, and others wait.
		default:
			start := len(buf)
			buf = codec.AppendResult(buf, res)
			answers.Add(s.call, buf[start:len(buf):len(buf)], nil)
		}
	}
	answers.Send()
}

func (s *served) answerAlone() {
	var answers peer.Answers
	res, _ := s.Outcome()
	answers.Add(s.call, codec.AppendResult(nil, res), nil)
	answers.Send()
}
