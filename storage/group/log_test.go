package group

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// logEntry returns a log entry whose data identifies it.
func logEntry(index, term uint64, size int) *raftpb.Entry {
	data := append(fmt.Appendf(nil, "%d.%d ", index, term), bytes.Repeat([]byte{'x'}, size)...)
	return &raftpb.Entry{Index: &index, Term: &term, Type: raftpb.EntryNormal.Enum(), Data: data}
}

// appendMessage returns raft's request to write entries and a hard state. If term is 0, the request has no hard state.
func appendMessage(term, vote, commit uint64, entries ...*raftpb.Entry) *raftpb.Message {
	m := &raftpb.Message{Type: raftpb.MsgStorageAppend.Enum(), Entries: entries}
	if term > 0 {
		m.Term = &term
		m.Vote = &vote
		m.Commit = &commit
	}
	return m
}

// logs holds one log, its files, and a LogWriter that has no goroutine.
type logs struct {
	fs     *engine.MemFS
	store  closingLogs
	writer *LogWriter
	log    *Log
}

func openLogs(t *testing.T, fs *engine.MemFS) *logs {
	t.Helper()
	l := &logs{fs: fs, store: openLogFiles(t, fs, func(err error) { t.Error(err) })}
	l.writer = idleWriter(l.store)
	var err error
	l.log, err = OpenLog(l.store, mvcc.CoreGroup)
	require.NoError(t, err)
	return l
}

func (l *logs) close(t *testing.T) {
	t.Helper()
	require.NoError(t, l.store.Close())
}

// write writes messages in one batch.
func (l *logs) write(ms ...*raftpb.Message) {
	var work []appendRequest
	for _, m := range ms {
		work = append(work, appendRequest{log: l.log, msg: m, done: func(*raftpb.Message) {}})
	}
	l.writer.write(work)
}

func (l *logs) reopen(t *testing.T) *logs {
	t.Helper()
	l.close(t)
	return openLogs(t, l.fs)
}

// render reads a log through the raft.Storage interface, and formats it as text.
func render(t *testing.T, l *Log) string {
	t.Helper()
	first, err := l.FirstIndex()
	require.NoError(t, err)
	last, err := l.LastIndex()
	require.NoError(t, err)
	term, err := l.Term(first - 1)
	require.NoError(t, err)
	out := fmt.Sprintf("(%d.%d", first-1, term)
	if last >= first {
		entries, err := l.Entries(first, last+1, 1<<62)
		require.NoError(t, err)
		for i, e := range entries {
			require.Equal(t, first+uint64(i), e.GetIndex())
			term, err := l.Term(e.GetIndex())
			require.NoError(t, err)
			require.Equal(t, e.GetTerm(), term)
			require.True(t, bytes.HasPrefix(e.GetData(), fmt.Appendf(nil, "%d.%d ", e.GetIndex(), e.GetTerm())))
			out += fmt.Sprintf(" %d.%d", e.GetIndex(), e.GetTerm())
		}
		require.Len(t, entries, int(last-first+1))
	}
	return out + "]"
}

func TestLogBootstrap(t *testing.T) {
	l := openLogs(t, engine.NewMem())
	require.False(t, l.log.Bootstrapped())
	require.NoError(t, l.log.Bootstrap(1, 1))
	require.True(t, l.log.Bootstrapped())
	require.Equal(t, "(1.1]", render(t, l.log))
	l = l.reopen(t)
	require.True(t, l.log.Bootstrapped())
	require.Equal(t, "(1.1]", render(t, l.log))
	_, err := l.log.Snapshot()
	require.ErrorIs(t, err, raft.ErrSnapshotTemporarilyUnavailable)
	l.close(t)
}

// TestLogOverwritten checks that a new leader's entries replace the old leader's. The old entries are written either in
// an earlier batch or in the same batch as the new ones.
func TestLogOverwritten(t *testing.T) {
	for _, oneBatch := range []bool{false, true} {
		t.Run(fmt.Sprintf("one batch=%t", oneBatch), func(t *testing.T) {
			l := openLogs(t, engine.NewMem())
			require.NoError(t, l.log.Bootstrap(1, 1))
			ms := []*raftpb.Message{
				appendMessage(2, 1, 1, logEntry(2, 2, 0), logEntry(3, 2, 0), logEntry(4, 2, 0), logEntry(5, 2, 0), logEntry(6, 2, 0)),
				appendMessage(3, 2, 2, logEntry(4, 3, 0)),
				appendMessage(4, 3, 2, logEntry(5, 4, 0), logEntry(6, 4, 0), logEntry(7, 4, 0)),
				appendMessage(5, 1, 3, logEntry(6, 5, 0)),
			}
			if oneBatch {
				l.write(ms...)
			} else {
				for _, m := range ms {
					l.write(m)
				}
			}
			require.Equal(t, "(1.1 2.2 3.2 4.3 5.4 6.5]", render(t, l.log))
			l = l.reopen(t)
			require.Equal(t, "(1.1 2.2 3.2 4.3 5.4 6.5]", render(t, l.log))
			hard, _, err := l.log.InitialState()
			require.NoError(t, err)
			require.Equal(t, "5 1 3", fmt.Sprint(hard.GetTerm(), hard.GetVote(), hard.GetCommit()))

			// The reopened log accepts further entries.
			l.write(appendMessage(6, 1, 6, logEntry(7, 6, 0)))
			require.Equal(t, "(1.1 2.2 3.2 4.3 5.4 6.5 7.6]", render(t, l.log))
			l.close(t)
		})
	}
}

func TestLogTruncated(t *testing.T) {
	l := openLogs(t, engine.NewMem())
	require.NoError(t, l.log.Bootstrap(1, 1))
	l.write(appendMessage(2, 1, 1, logEntry(2, 2, 0), logEntry(3, 2, 0), logEntry(4, 3, 0), logEntry(5, 3, 0)))
	require.NoError(t, l.log.Truncate(1))
	require.Equal(t, "(1.1 2.2 3.2 4.3 5.3]", render(t, l.log))
	require.NoError(t, l.log.Truncate(3))
	require.Equal(t, "(3.2 4.3 5.3]", render(t, l.log))
	require.NoError(t, l.log.Truncate(2)) // already truncated past this index
	require.Equal(t, "(3.2 4.3 5.3]", render(t, l.log))
	require.NoError(t, l.log.Truncate(6)) // beyond the end of the log
	require.Equal(t, "(3.2 4.3 5.3]", render(t, l.log))

	// The log refuses to read entries that are truncated or not yet written.
	_, err := l.log.Entries(3, 5, 1<<62)
	require.ErrorIs(t, err, raft.ErrCompacted)
	_, err = l.log.Entries(4, 7, 1<<62)
	require.ErrorIs(t, err, raft.ErrUnavailable)
	_, err = l.log.Term(2)
	require.ErrorIs(t, err, raft.ErrCompacted)
	_, err = l.log.Term(6)
	require.ErrorIs(t, err, raft.ErrUnavailable)

	require.NoError(t, l.log.Truncate(5))
	require.Equal(t, "(5.3]", render(t, l.log))
	l.write(appendMessage(3, 1, 5, logEntry(6, 3, 0)))
	require.Equal(t, "(5.3 6.3]", render(t, l.log))
	l = l.reopen(t)
	require.Equal(t, "(5.3 6.3]", render(t, l.log))

	l.close(t)
}

// TestLogStartChecksAppliedIndex checks that Log.start validates the state's applied index against the log.
func TestLogStartChecksAppliedIndex(t *testing.T) {
	l := openLogs(t, engine.NewMem())
	require.NoError(t, l.log.Bootstrap(1, 1))
	l.write(appendMessage(2, 1, 1, logEntry(2, 2, 0), logEntry(3, 2, 0), logEntry(4, 2, 0)))
	require.NoError(t, l.log.Truncate(2))
	conf := &raftpb.ConfState{Voters: []uint64{1}}
	require.ErrorContains(t, l.log.start(1, conf), "applied index 1 is outside the raft log's range [2, 4]")
	require.ErrorContains(t, l.log.start(5, conf), "applied index 5 is outside the raft log's range [2, 4]")
	require.NoError(t, l.log.start(3, conf))
	hard, gotConf, err := l.log.InitialState()
	require.NoError(t, err)
	require.EqualValues(t, 3, hard.GetCommit(), "applied entries count as committed")
	require.Equal(t, conf, gotConf)
	l.close(t)
}

// TestLogsShareADatabase: groups do not see each other's entries.
func TestLogsShareADatabase(t *testing.T) {
	l := openLogs(t, engine.NewMem())
	all := map[mvcc.GroupID]*Log{}
	for _, id := range []mvcc.GroupID{1, 2, 0x0101, 0xffff} {
		log, err := OpenLog(l.store, id)
		require.NoError(t, err)
		require.False(t, log.Bootstrapped())
		require.NoError(t, log.Bootstrap(uint64(id), 1))
		all[id] = log
	}
	for id, log := range all {
		l.writer.write([]appendRequest{{
			log: log, msg: appendMessage(2, 1, 1, logEntry(uint64(id)+1, 2, 0), logEntry(uint64(id)+2, 2, 0)), done: func(*raftpb.Message) {},
		}})
	}
	require.NoError(t, all[1].Truncate(2))
	for id := range all {
		log, err := OpenLog(l.store, id)
		require.NoError(t, err)
		want := fmt.Sprintf("(%d.1 %d.2 %d.2]", id, int(id)+1, int(id)+2)
		if id == 1 {
			want = "(2.2 3.2]"
		}
		require.Equal(t, want, render(t, log))
	}
	l.close(t)
}

// TestWritesShareASync blocks the disk during one sync. All appends that arrive meanwhile must share the next sync.
func TestWritesShareASync(t *testing.T) {
	var counting atomic.Bool
	var syncs atomic.Int32
	entered := make(chan struct{})
	release := make(chan struct{})
	fs := engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		sync := op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData || op.Kind == errorfs.OpFileSyncTo
		if counting.Load() && sync && filepath.Ext(op.Path) == ".log" {
			if syncs.Add(1) == 1 {
				close(entered)
				<-release
			}
		}
		return nil
	}))
	db := openLogFiles(t, fs, func(err error) { t.Error(err) })
	log, err := OpenLog(db, mvcc.CoreGroup)
	require.NoError(t, err)
	require.NoError(t, log.Bootstrap(1, 1))
	writer := NewLogWriter(db, nil, nil, nil)
	done := make(chan uint64, 100)
	submit := func(index uint64) {
		writer.submit(appendRequest{log: log, msg: appendMessage(0, 0, 0, logEntry(index, 2, 10)), done: func(m *raftpb.Message) {
			done <- m.GetEntries()[0].GetIndex()
		}})
	}
	counting.Store(true)
	submit(2)
	<-entered
	for i := uint64(3); i <= 50; i++ {
		submit(i)
	}
	select {
	case i := <-done:
		t.Fatalf("entry %d was reported stable before it was synced", i)
	default:
	}
	close(release)
	for i := uint64(2); i <= 50; i++ {
		require.Equal(t, i, <-done, "appends complete in order")
	}
	require.EqualValues(t, 2, syncs.Load())
	counting.Store(false)
	writer.Close()
	require.NoError(t, db.Close())
}

// TestLogAtRandom runs random appends, overwrites, truncations, reopens and crashes on a log. It compares the
// log with a slice of the expected entries. The entries are large, so only a few stay in memory.
func TestLogAtRandom(t *testing.T) {
	for seed := range uint64(12) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			h := newLogHistory(t, seed, openLogs(t, engine.NewCrashableMem()))
			for range 80 {
				h.step()
				h.compare()
			}
			h.close(t)
		})
	}
}

type logHistory struct {
	t   *testing.T
	rng *rand.Rand
	*logs
	// entries holds the expected entries, with the indexes in (truncated, last].
	entries         []*raftpb.Entry
	truncated       uint64
	truncatedTerm   uint64
	applied, commit uint64
	term, vote      uint64
}

func newLogHistory(t *testing.T, seed uint64, l *logs) *logHistory {
	t.Helper()
	h := &logHistory{
		t: t, rng: rand.New(rand.NewPCG(seed, 0)), logs: l,
		truncated: 1, truncatedTerm: 1, applied: 1, commit: 1, term: 1,
	}
	require.NoError(t, h.log.Bootstrap(1, 1))
	return h
}

func (h *logHistory) last() uint64 { return h.truncated + uint64(len(h.entries)) }

func (h *logHistory) step() {
	switch n := h.rng.IntN(20); {
	case n < 11:
		// One batch may hold several raft messages.
		var ms []*raftpb.Message
		for range 1 + h.rng.IntN(3) {
			ms = append(ms, h.message())
		}
		h.write(ms...)
	case n < 14:
		h.applied += uint64(h.rng.IntN(int(h.commit - h.applied + 1)))
		h.log.setApplied(h.applied)
	case n < 16:
		h.truncate()
	case n < 17:
		// A truncation is not synced, and may be lost.
		h.fs = h.fs.CrashClone(engine.CrashCloneCfg{UnsyncedDataPercent: 25 * h.rng.IntN(5), RNG: h.rng})
		h.close(h.t)
		h.logs = openLogs(h.t, h.fs)
		h.checkAfterReopen()
	case n < 18:
		h.logs = h.reopen(h.t)
		h.checkAfterReopen()
	}
}

// message returns a random append request, which either adds new entries or replaces uncommitted ones.
func (h *logHistory) message() *raftpb.Message {
	from := h.last() + 1
	if h.rng.IntN(4) == 0 {
		from = h.commit + 1 + h.rng.Uint64N(h.last()-h.commit+1)
		h.term++
	}
	h.vote = h.rng.Uint64N(4)
	h.entries = h.entries[:from-h.truncated-1]
	var entries []*raftpb.Entry
	for i := range h.rng.Uint64N(5) {
		entries = append(entries, logEntry(from+i, h.term, h.rng.IntN(300<<10)))
	}
	if len(entries) == 0 {
		// Add at least one entry, because raft removes entries only by overwriting them with new ones.
		entries = append(entries, logEntry(from, h.term, 0))
	}
	h.entries = append(h.entries, entries...)
	h.commit += h.rng.Uint64N(h.last() - h.commit + 1)
	return appendMessage(h.term, h.vote, h.commit, entries...)
}

func (h *logHistory) truncate() {
	index := h.truncated + h.rng.Uint64N(h.applied-h.truncated+1)
	require.NoError(h.t, h.log.Truncate(index))
	h.truncateModel(index)
}

func (h *logHistory) truncateModel(index uint64) {
	if index > h.truncated {
		h.truncatedTerm = h.entries[index-h.truncated-1].GetTerm()
		h.entries = h.entries[index-h.truncated:]
		h.truncated = index
	}
}

// checkAfterReopen prepares a reopened log for use, and checks its initial state. It repeats the last truncation if a
// crash has undone that truncation.
func (h *logHistory) checkAfterReopen() {
	first, err := h.log.FirstIndex()
	require.NoError(h.t, err)
	require.LessOrEqual(h.t, first-1, h.truncated)
	if first-1 < h.truncated {
		require.NoError(h.t, h.log.Truncate(h.truncated))
	}
	conf := &raftpb.ConfState{Voters: []uint64{1}}
	require.NoError(h.t, h.log.start(h.applied, conf))
	hard, got, err := h.log.InitialState()
	require.NoError(h.t, err)
	require.True(h.t, proto.Equal(conf, got))
	if h.term > 1 {
		require.Equal(h.t, h.term, hard.GetTerm())
		require.Equal(h.t, h.vote, hard.GetVote())
		require.Equal(h.t, h.commit, hard.GetCommit())
	}
}

func (h *logHistory) compare() {
	t := h.t
	first, err := h.log.FirstIndex()
	require.NoError(t, err)
	require.Equal(t, h.truncated+1, first)
	last, err := h.log.LastIndex()
	require.NoError(t, err)
	require.Equal(t, h.last(), last)
	term, err := h.log.Term(h.truncated)
	require.NoError(t, err)
	require.Equal(t, h.truncatedTerm, term)
	for i, e := range h.entries {
		term, err := h.log.Term(h.truncated + 1 + uint64(i))
		require.NoError(t, err)
		require.Equal(t, e.GetTerm(), term)
	}
	_, err = h.log.Term(h.last() + 1)
	require.ErrorIs(t, err, raft.ErrUnavailable)
	if len(h.entries) == 0 {
		return
	}
	lo := h.rng.IntN(len(h.entries))
	hi := lo + 1 + h.rng.IntN(len(h.entries)-lo)
	maxSize := h.rng.Uint64N(4 << 20)
	want := h.entries[lo:hi]
	size := uint64(0)
	for i, e := range want {
		if size += uint64(len(e.GetData())) + 24; size > maxSize && i > 0 {
			want = want[:i]
			break
		}
	}
	got, err := h.log.Entries(h.truncated+1+uint64(lo), h.truncated+1+uint64(hi), maxSize)
	require.NoError(t, err)
	require.Len(t, got, len(want))
	for i := range want {
		require.True(t, proto.Equal(want[i], got[i]), "entry %d", want[i].GetIndex())
	}
	// Applied entries are evicted from memory.
	if unapplied := h.last() - h.applied; unapplied == 0 {
		require.LessOrEqual(t, h.log.tailSize, tailBytes+4*5*300<<10)
	}
}

// TestTailIsBounded: applied entries do not pile up in memory.
func TestTailIsBounded(t *testing.T) {
	l := openLogs(t, engine.NewMem())
	require.NoError(t, l.log.Bootstrap(1, 1))
	for i := uint64(2); i < 40; i++ {
		l.write(appendMessage(2, 1, i, logEntry(i, 2, 1<<20)))
		if i < 20 {
			continue // Nothing is applied, so all entries are kept.
		}
		l.log.setApplied(i)
		if i > 20 {
			require.LessOrEqual(t, l.log.tailSize, tailBytes+(1<<20)+100)
		}
	}
	entries, err := l.log.Entries(2, 40, 1<<62)
	require.NoError(t, err)
	require.Len(t, entries, 38)

	// Without other replicas, applied entries need not be cached.
	l.log.setAlone(true)
	l.log.setApplied(39)
	l.write(appendMessage(2, 1, 40, logEntry(40, 2, 1<<20), logEntry(41, 2, 1<<20)))
	require.InDelta(t, 2<<20, l.log.tailSize, 100)
	entries, err = l.log.Entries(2, 42, 1<<62)
	require.NoError(t, err)
	require.Len(t, entries, 40)
	l.close(t)
}

// TestUnappliedEntriesAreEvicted: a follower whose state is stalled keeps its entries on the disk only.
func TestUnappliedEntriesAreEvicted(t *testing.T) {
	const maxBytes = 6 << 20
	l := openLogs(t, engine.NewMem())
	require.NoError(t, l.log.Bootstrap(1, 1))
	l.log.limitTail(maxBytes)
	for i := uint64(2); i < 20; i++ {
		l.write(appendMessage(2, 1, i, logEntry(i, 2, 1<<20)))
		require.LessOrEqual(t, l.log.tailSize, maxBytes)
	}
	entries, err := l.log.Entries(2, 20, 1<<62)
	require.NoError(t, err)
	require.Len(t, entries, 18)
	l.close(t)
}

// readHookLogs wraps closingLogs. It runs a callback at the start of each Read.
type readHookLogs struct {
	closingLogs
	onRead func()
}

func (l readHookLogs) Read(g mvcc.GroupID, lo, hi uint64, fn func(*raftpb.Entry) bool) error {
	l.onRead()
	return l.closingLogs.Read(g, lo, hi, fn)
}

// TestSlowLogReadDoesNotBlockWrites checks that a slow read of old entries blocks neither appends nor truncation.
func TestSlowLogReadDoesNotBlockWrites(t *testing.T) {
	l := openLogs(t, engine.NewMem())
	defer l.close(t)
	require.NoError(t, l.log.Bootstrap(0, 0))
	l.write(appendMessage(1, 0, 0, logEntry(1, 1, 10), logEntry(2, 1, 10), logEntry(3, 1, 10)))
	reads := 0
	var onRead func()
	log, err := OpenLog(readHookLogs{l.store, func() {
		reads++
		done := make(chan struct{})
		go func() {
			defer close(done)
			onRead()
		}()
		late := clock.Real{}.NewTimer(time.Minute)
		defer late.Stop()
		select {
		case <-done:
		case <-late.C():
			t.Error("the log is locked while it is read")
		}
	}}, 1)
	require.NoError(t, err)
	onRead = func() { _, _ = log.LastIndex() }
	entries, err := log.Entries(1, 4, 1<<62)
	require.NoError(t, err)
	require.Len(t, entries, 3)
	onRead = func() {
		if err := log.Truncate(2); err != nil {
			t.Error(err)
		}
	}
	_, err = log.Entries(2, 4, 1<<62)
	require.ErrorIs(t, err, raft.ErrCompacted)
	require.Equal(t, 2, reads)
}

// TestConfChangesCountAsCommittedAfterRestart checks that every configuration change in a log, except the last one,
// counts as committed after a restart. This holds even for a change beyond the stored commit index.
func TestConfChangesCountAsCommittedAfterRestart(t *testing.T) {
	change := func(index uint64) *raftpb.Entry {
		e := logEntry(index, 1, 0)
		e.Type = raftpb.EntryConfChange.Enum()
		return e
	}
	l := openLogs(t, engine.NewMem())
	require.NoError(t, l.log.Bootstrap(1, 1))
	l.write(appendMessage(1, 0, 1, logEntry(2, 1, 0), change(3), logEntry(4, 1, 0)))
	commit := func() uint64 {
		l = l.reopen(t)
		require.NoError(t, l.log.start(1, &raftpb.ConfState{}))
		hard, _, err := l.log.InitialState()
		require.NoError(t, err)
		return hard.GetCommit()
	}
	require.EqualValues(t, 1, commit())
	l.write(&raftpb.Message{Entries: []*raftpb.Entry{change(5), logEntry(6, 1, 0)}})
	require.EqualValues(t, 3, commit())
	l.write(&raftpb.Message{Entries: []*raftpb.Entry{change(7)}})
	require.EqualValues(t, 5, commit())
	l.close(t)
}
