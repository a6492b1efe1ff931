package peer

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func testOutbox() *outbox { return newOutbox(100, 8<<20) }

func raftRecord(payload string) record { return record{kind: recordRaft, payload: []byte(payload)} }

// frames drains the outbox and returns the payloads, one line per frame.
func (o *outbox) frames() string {
	var lines []string
	for {
		batch := o.take(nil)
		if len(batch) == 0 {
			return strings.Join(lines, "\n")
		}
		var line []string
		for _, r := range batch {
			what := string(r.payload)
			if len(what) > 10 {
				what = fmt.Sprintf("%d bytes", len(what))
			}
			if r.kind == recordNotice {
				what = "notice " + what
			}
			line = append(line, what)
		}
		lines = append(lines, strings.Join(line, ", "))
	}
}

func TestQueuedRecordsShareOneFrame(t *testing.T) {
	o := testOutbox()
	for i := range 5 {
		require.NoError(t, o.push(raftRecord(fmt.Sprint(i)), i%2 == 0))
	}
	require.Equal(t, "0, 1, 2, 3, 4", o.frames())
}

func TestFramesAreBounded(t *testing.T) {
	o := testOutbox()
	third := strings.Repeat("x", maxFrameBytes/3)
	for _, p := range []string{"a", third, third, third, "b", strings.Repeat("x", 2*maxFrameBytes), "c"} {
		require.NoError(t, o.push(raftRecord(p), false))
	}
	require.Equal(t, "a, 349525 bytes, 349525 bytes\n349525 bytes, b\n2097152 bytes\nc", o.frames())
}

func TestNoticesReplaceOlderOnes(t *testing.T) {
	o := testOutbox()
	require.NoError(t, o.push(raftRecord("a"), false))
	require.NoError(t, o.notify([]byte("1")))
	require.NoError(t, o.push(raftRecord("b"), false))
	require.NoError(t, o.notify([]byte("2")))
	require.NoError(t, o.notify([]byte("3")))
	require.NoError(t, o.push(raftRecord("c"), false))
	require.Equal(t, "a, b, c, notice 3", o.frames())
	require.Empty(t, o.frames())
}

// TestNoticeIsNotStarved checks that a busy queue eventually sends a notice, the payload of Transport.Notify. A
// new notice normally cancels the unsent one and joins the back of the queue. If that happened every time, no notice
// would reach the front.
func TestNoticeIsNotStarved(t *testing.T) {
	o := testOutbox()
	half := strings.Repeat("x", maxFrameBytes/2-maxRecordHead)
	for range 4 {
		require.NoError(t, o.push(raftRecord(half), false))
	}
	require.NoError(t, o.notify([]byte("0")))
	var sent []string
	for i := range 12 {
		for range 2 {
			require.NoError(t, o.push(raftRecord(half), false))
		}
		for _, r := range o.take(nil) {
			if r.kind == recordNotice {
				sent = append(sent, fmt.Sprintf("%s in frame %d", r.payload, i))
			}
		}
		require.NoError(t, o.notify(fmt.Append(nil, i+1)))
	}
	require.Equal(t, []string{"0 in frame 1", "2 in frame 3", "4 in frame 5", "6 in frame 7", "8 in frame 9", "10 in frame 11"}, sent)
	_, unsent := o.close()
	require.Equal(t, "12", string(unsent.payload))
}

// TestNoticesDoNotOvertakeMessages randomly mixes raft messages with notices (see Transport.Notify). A notice must
// never overtake an earlier message, and the newest notice must always arrive.
func TestNoticesDoNotOvertakeMessages(t *testing.T) {
	for seed := range uint64(50) {
		rng := rand.New(rand.NewPCG(seed, 0))
		o := testOutbox()
		pushed := 0
		notices := 0
		got := 0
		newest := -1
		before := map[int]int{} // before[n] counts the messages pushed before the n-th call of o.notify.
		take := func() {
			for _, r := range o.take(nil) {
				if r.kind != recordNotice {
					got++
					continue
				}
				n := int(r.payload[0])
				require.Greater(t, n, newest, "seed %d", seed)
				require.GreaterOrEqual(t, got, before[n], "seed %d", seed)
				newest = n
			}
		}
		for range 150 {
			switch rng.IntN(4) {
			case 0:
				before[notices] = pushed
				require.NoError(t, o.notify([]byte{byte(notices)}))
				notices++
			case 1:
				take()
			default:
				if o.push(record{kind: recordRaft, payload: make([]byte, rng.IntN(maxFrameBytes/2))}, false) == nil {
					pushed++
				}
			}
		}
		for o.messages.Load() > 0 || o.nextNotice.valid {
			take()
		}
		require.Equal(t, pushed, got, "seed %d", seed)
		require.Equal(t, notices-1, newest, "seed %d", seed)
	}
}

func TestQueueIsBounded(t *testing.T) {
	o := testOutbox()
	for range 100 {
		require.NoError(t, o.push(raftRecord("x"), false))
	}
	require.ErrorIs(t, o.push(raftRecord("x"), false), errFull)
	require.NoError(t, o.push(record{kind: recordCancel, id: 1}, false))
	o.frames()
	require.Zero(t, o.bytes.Load())

	// An empty queue accepts one payload that exceeds its byte limit.
	require.NoError(t, o.push(raftRecord(strings.Repeat("x", 9<<20)), false))
	require.ErrorIs(t, o.push(raftRecord("x"), false), errFull)
	require.NoError(t, o.push(record{kind: recordFailure, id: 1}, false))
	lost, _ := o.close()
	require.Equal(t, 1, lost)
	require.ErrorIs(t, o.push(raftRecord("x"), false), errClosed)
	require.Empty(t, o.take(nil))
}

func TestWithdrawnCallIsNotSent(t *testing.T) {
	o := testOutbox()
	a := &pendingCall{}
	b := &pendingCall{}
	require.NoError(t, o.push(record{kind: recordCall, payload: []byte("a"), call: a}, false))
	require.NoError(t, o.push(record{kind: recordCall, payload: []byte("b"), call: b}, false))
	require.True(t, o.withdraw(a))
	require.Equal(t, "b", o.frames())
	require.False(t, o.withdraw(b))
	require.Zero(t, o.messages.Load())
}

func TestCallTable(t *testing.T) {
	table := callTable{max: 2}
	c := [3]*pendingCall{}
	for i := range c {
		c[i] = &pendingCall{done: make(chan struct{}, 1)}
	}
	a, err := table.add(c[0])
	require.NoError(t, err)
	b, err := table.add(c[1])
	require.NoError(t, err)
	_, err = table.add(c[2])
	require.ErrorIs(t, err, errFull)
	require.Same(t, c[0], table.remove(a))
	require.Nil(t, table.remove(a))
	again, err := table.add(c[2])
	require.NoError(t, err)
	require.NotEqual(t, a, again)
	require.Nil(t, table.remove(a), "the ID of the slot's previous call is stale")
	require.Nil(t, table.remove(1<<slotBits-1))
	require.Equal(t, 2, table.len())

	c[1].sent = true
	table.close(ErrProtocol)
	<-c[1].done
	require.ErrorIs(t, c[1].err, ErrUnknown)
	<-c[2].done
	require.ErrorIs(t, c[2].err, ErrNotSent)
	require.ErrorIs(t, c[2].err, ErrProtocol)
	require.Nil(t, table.remove(b))
	_, err = table.add(c[0])
	require.ErrorIs(t, err, errClosed)
}

// TestReplyQueueOverflow overfills the queue with answers. The answers that fit are sent, and the other calls fail
// with ErrUnknown. The connection stays open.
func TestReplyQueueOverflow(t *testing.T) {
	o := newOutbox(100, 1000)
	s := &inbound{session: session{out: o, cut: func() { t.Error("the connection was cut") }}, active: map[uint64]*Incoming{}}
	answers := []record{
		{kind: recordReply, payload: []byte("done")},
		{kind: recordReply, payload: make([]byte, 2000)},
		failure{class: classRemote, message: "refused"}.record(0),
		{kind: recordReply, payload: []byte("done too")},
	}
	for i := range answers {
		answers[i].id = uint64(i)
		s.active[uint64(i)] = &Incoming{}
	}
	s.answer(answers)
	require.Empty(t, s.active)
	classes := map[uint64]byte{}
	for _, r := range o.take(nil) {
		classes[r.id] = r.method // A failure record stores its error class in the method field.
	}
	require.Equal(t, map[uint64]byte{0: 0, 1: classUnknown, 2: classRemote, 3: 0}, classes)
}

// TestAbandonedCalls checks that a call is never sent after it has failed with ErrNotSent. The caller may already be
// retrying it elsewhere.
func TestAbandonedCalls(t *testing.T) {
	s := &outbound{
		session: session{t: &Transport{}, out: newOutbox(10, 1<<10)},
		calls:   callTable{max: 10},
	}
	call := func(method byte) <-chan error {
		done := make(chan error, 1)
		queued := s.out.messages.Load()
		go func() {
			_, err := s.call(t.Context(), 2, callRecord(nil, method, nil))
			done <- err
		}()
		require.Eventually(t, func() bool { return s.out.messages.Load() > queued }, time.Minute, time.Millisecond)
		return done
	}
	sent := call(1)
	call(2)
	first := s.out.take(nil)[0]
	unsent := call(1)
	s.abandon(2, func(method byte) bool { return method == 1 })
	require.ErrorIs(t, <-sent, ErrUnknown)
	require.ErrorIs(t, <-unsent, ErrNotSent)
	require.Equal(t, []record{{kind: recordCancel, id: first.id}}, s.out.take(nil))
	require.Equal(t, 1, s.calls.len(), "a call of another method stays")
}

// TestWhenRecordsLeave checks that lazy and held records wait, and what ends their wait.
func TestWhenRecordsLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := testOutbox()
		defer o.close()
		var log []string
		go func() {
			for o.wait() {
				log = append(log, o.frames())
			}
		}()
		expect := func(want ...string) {
			t.Helper()
			synctest.Wait()
			require.Equal(t, want, log)
			log = nil
		}
		push := func(payload string, lazy bool) { require.NoError(t, o.push(raftRecord(payload), lazy)) }
		expect()

		push("a", true)
		expect()
		push("b", false)
		expect("a, b")
		o.flush()
		expect()
		push("c", true)
		o.flush()
		expect("c")

		o.hold()
		push("d", false)
		push("e", false)
		expect()
		o.release()
		expect("d, e")

		// A holder that is stuck delays nothing beyond the next hold.
		o.hold()
		push("f", false)
		o.hold()
		o.release()
		expect("f")
		o.release()
	})
}
