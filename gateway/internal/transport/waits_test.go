package transport

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/sysmon"
)

// This file tests the waits that doc.go lists.

// TestUnreadStreams checks that unread streams delay no other call. The server resets only enough of these streams to
// get back within the memory limit.
func TestUnreadStreams(t *testing.T) {
	cfg := zeroAnswerConfig(func() {})
	var stalled atomic.Int64
	cfg.Stalled = func(string) { stalled.Add(1) }
	w := newWindowClient(t, cfg)
	ids := w.startCalls(100, askStream, mib+defaultWindow-messagePrefix)
	w.settle()
	require.Equal(t, 100*mib, w.conn.queuedNow())
	for _, kind := range []byte{askRead, askWrite, askLong, askStream} {
		w.requireOK(w.startCalls(1, kind, 20_000)...)
	}
	w.advanceSeconds(4)
	require.Zero(t, stalled.Load())
	w.advanceSeconds(1)
	require.Equal(t, maxUnreadBytes, w.conn.queuedNow())
	w.advanceSeconds(200)
	w.setWindows(maxWindow)
	require.Equal(t, map[string]int{endOK: 64, "INTERNAL_ERROR": 36}, w.awaitEnds(ids...))
	require.EqualValues(t, 36, stalled.Load())
}

// burst makes n calls, and blocks their handlers until all calls are sent. runCount counts the handler invocations.
func burst(t *testing.T, n int, kind byte) (w *windowClient, ids []uint32, runCount *atomic.Int64) {
	t.Helper()
	var gate sync.WaitGroup
	gate.Add(1)
	runCount = new(atomic.Int64)
	w = newWindowClient(t, zeroAnswerConfig(func() { runCount.Add(1); gate.Wait() }))
	ids = w.startCalls(n, kind, mib)
	gate.Done()
	w.settle()
	return w, ids, runCount
}

// claimingConfig returns the configuration of a server whose unary calls claim their answers, as the gateway's do.
func claimingConfig(budget *memory.Budget) Config {
	cfg := zeroAnswerConfig(func() {})
	cfg.Memory = budget
	cfg.ErrNoMemory = status.Error(codes.ResourceExhausted, "no memory")
	unary := cfg.Unary
	cfg.Unary = func(ctx context.Context, r any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		answer, err := unary(ctx, r, info, handler)
		claim := new(memory.Claim)
		claim.Open(budget, 1, 2*mib)
		claim.SetClient(ClientOf(ctx))
		if err == nil && claim.Need(answer.(zeroAnswer).size) != nil {
			err = claim.Wait(ctx, answer.(zeroAnswer).size)
		}
		if !claim.IsFree(answer.(zeroAnswer).size) {
			HoldUntilSent(ctx, claim)
		}
		return answer, err
	}
	return cfg
}

// TestBurstOfReads checks that the unread answers of many concurrent reads stay within their connection's part of the
// memory. Later calls must not be delayed, and every read must eventually be answered.
func TestBurstOfReads(t *testing.T) {
	const (
		n      = 200
		capMiB = 128
	)
	budget := memory.NewBudget(4 * capMiB * mib)
	w := newWindowClient(t, claimingConfig(budget))
	ids := w.startCalls(n, askRead, mib)
	w.waitFor("the reads did not reach the cap", func() bool { return budget.NumWaiting() == n-capMiB+1 })
	require.LessOrEqual(t, w.conn.queuedNow(), capMiB*mib)
	w.requireOK(w.startCalls(1, askWrite, 10)...)
	w.requireOK(w.startCalls(1, askRead, 50_000)...)
	longer := w.startCalls(1, askRead, 200_000)
	w.send(appendWindowUpdate(nil, longer[0], mib))
	w.requireOK(longer...)
	w.setWindows(maxWindow / 2)
	w.requireOK(ids...)
	require.Zero(t, budget.UsedBytes())
}

// Unread answers leave the small claims within two ticks. Those that find no spare memory give way to waiting calls.
func TestSlowAnswersGiveWay(t *testing.T) {
	budget := memory.NewBudget(16 * mib)
	w := newWindowClient(t, claimingConfig(budget))
	var slow memory.Claim
	slow.OpenWatch(budget, nil, 1, 0)
	slow.Lag(time.Minute)
	require.NoError(t, slow.Need(8*mib))
	unread := w.startCalls(3, askRead, mib)
	w.settle()
	waiting := w.startCalls(1, askRead, mib)
	w.send(appendWindowUpdate(nil, waiting[0], mib))
	w.waitFor("the read did not wait", budget.HasSmallWaiters)
	for range 2 {
		w.conn.tick(w.conn.server.ticks.Add(1))
	}
	w.requireOK(waiting...)
	w.setWindows(maxWindow / 2)
	require.Equal(t, map[string]int{endOK: 2, "INTERNAL_ERROR": 1}, w.awaitEnds(unread...))
}

// A request counts with its announced size only after its first frame.
func TestUploadsClaimWhatHasArrived(t *testing.T) {
	budget := memory.NewBudget(4 * mib)
	w := newWindowClient(t, claimingConfig(budget))
	m := zeroAnswerRequest(askWrite, 1, mib)
	for range 10 {
		w.upload(m[:minMaxFrame-1])
	}
	w.settle()
	require.Zero(t, budget.UsedBytes())
	w.upload(m[:minMaxFrame])
	require.Equal(t, len(m), budget.UsedBytes())
}

// A crowd of uploads that is ten times the memory arrives in turn. Short requests pass it.
func TestUploadsWaitForMemory(t *testing.T) {
	budget := memory.NewBudget(8 * mib)
	w := newWindowClient(t, claimingConfig(budget))
	m := zeroAnswerRequest(askWrite, 1, mib)
	var ids []uint32
	for range 80 {
		ids = append(ids, w.upload(m[:headWindow]))
	}
	require.Equal(t, 78, budget.NumWaiting())
	require.LessOrEqual(t, budget.UsedBytes(), budget.TotalBytes())
	w.requireOK(w.startCalls(1, askWrite, 10)...)
	medium := w.upload(zeroAnswerRequest(askWrite, 1, 50_000))
	w.send(data(medium, flagEndStream, nil))
	w.requireOK(medium)
	w.cancel(ids[1], ids[40])
	for _, id := range slices.Concat(ids[:1], ids[2:40], ids[41:]) {
		w.waitFor("the upload did not get a turn", func() bool { return w.stateOf(id).granted >= len(m)-headWindow })
		w.send(dataFrames(id, flagEndStream, m[headWindow:]))
		w.requireOK(id)
	}
	require.Zero(t, budget.UsedBytes())
}

// An upload is refused if even its beginning finds no memory, or if it has waited for the long timeout.
func TestUploadsThatCannotWait(t *testing.T) {
	budget := memory.NewBudget(4 * mib)
	w := newWindowClient(t, claimingConfig(budget))
	var full memory.Request
	require.True(t, full.TakeUpload(budget, 0, 4*mib))
	m := zeroAnswerRequest(askWrite, 1, mib)
	var ids []uint32
	for range 50 {
		ids = append(ids, w.upload(m[:headWindow]))
	}
	require.Equal(t, map[string]int{"8": 8}, w.awaitEnds(ids[42:]...))
	w.advanceSeconds(59)
	require.Equal(t, 42, budget.NumWaiting())
	w.advanceSeconds(1)
	require.Equal(t, map[string]int{"8": 50}, w.awaitEnds(ids...))
	full.Release()
	require.Zero(t, budget.UsedBytes())
}

// In ample memory, a request within streamWindow needs no further window. It still waits for its memory.
func TestWideFirstWindow(t *testing.T) {
	budget := memory.NewBudget(minWideBytes)
	w := newWindowClient(t, claimingConfig(budget))
	m := zeroAnswerRequest(askWrite, 1, streamWindow-100)
	sendWhole := func() uint32 {
		h, id := w.request(pathUnary, 0)
		w.send(h, dataFrames(id, flagEndStream, m))
		return id
	}
	id := sendWhole()
	w.requireOK(id)
	require.Zero(t, w.stateOf(id).granted)

	var full memory.Request
	require.True(t, full.TakeUpload(budget, 0, minWideBytes))
	late := sendWhole()
	w.advanceSeconds(59)
	var ids []uint32
	for range 2 * maxUploadBytes / streamWindow {
		ids = append(ids, sendWhole())
	}
	w.cancel(ids[0])
	w.advanceSeconds(1)
	require.Equal(t, map[string]int{"8": 1}, w.awaitEnds(late))
	require.Equal(t, len(ids)-1, budget.NumWaiting())
	full.Release()
	w.requireOK(ids[1:]...)
	require.Zero(t, budget.UsedBytes())
}

// Uploads that wait must not fill the connection's memory, or each would be reset when its turn comes.
func TestWaitingUploadsLeaveRoom(t *testing.T) {
	budget := memory.NewBudget(256 * mib)
	w := newWindowClient(t, claimingConfig(budget))
	var full memory.Request
	require.True(t, full.TakeUpload(budget, 0, 256*mib))
	m := zeroAnswerRequest(askWrite, 1, mib)
	first := w.upload(m[:headWindow])
	for range maxIncompleteBytes / headWindow {
		w.upload(m[:minMaxFrame])
	}
	full.Release()
	w.waitFor("the upload did not get a turn", func() bool { return w.stateOf(first).granted > 0 })
	w.send(dataFrames(first, flagEndStream, m[headWindow:]))
	w.requireOK(first)
}

// A request below headWindow needs no admission, so it is not stalled while it arrives slowly.
func TestSlowMediumRequestIsNotReset(t *testing.T) {
	budget := memory.NewBudget(16 * mib)
	w := newWindowClient(t, claimingConfig(budget))
	require.True(t, new(memory.Request).Take(budget, 0, 8*mib))
	m := zeroAnswerRequest(askWrite, 1, 3*minMaxFrame)
	id := w.upload(m[:minMaxFrame])
	for m = m[minMaxFrame:]; len(m) > minMaxFrame; m = m[minMaxFrame:] {
		w.advanceSeconds(3)
		w.send(data(id, 0, m[:minMaxFrame]))
	}
	w.send(data(id, flagEndStream, m))
	w.requireOK(id)
}

// An upload may be admitted while the reader ends it, before it is registered. The race detector checks this.
func TestNewUploadIsAdmitted(t *testing.T) {
	for _, isReset := range []bool{false, true} {
		budget := memory.NewBudget(4 * mib)
		var full memory.Request
		require.True(t, full.TakeUpload(budget, 0, 4*mib))
		cfg := claimingConfig(budget)
		cfg.Tap = func(ctx context.Context, _ *tap.Info) (context.Context, error) {
			if budget.HasWaitingUploads() {
				full.Release()
				for range 1000 {
					runtime.Gosched()
				}
			}
			return ctx, nil
		}
		w := newWindowClient(t, cfg)
		// The first frames fill the short buffer of an idle connection, so that the others are read together.
		filler, fillerID := w.request(pathUnary, 0)
		upload, id := w.request(pathUnary, 0)
		trigger, _ := w.request(pathUnary, 0)
		end := data(id, flagEndStream, nil)
		if isReset {
			end = appendReset(nil, id, codeCancel)
		}
		w.send(slices.Concat(filler, data(fillerID, flagEndStream, zeroAnswerRequest(askWrite, 1, maxIdleBuffer)),
			upload, dataFrames(id, 0, zeroAnswerRequest(askWrite, 1, minMaxFrame)), trigger, end))
		w.waitFor("the upload has kept its memory", func() bool { return budget.UsedBytes() == 0 })
	}
}

// An upload that has its memory and stalls gives way to one that waits.
func TestStalledUploadsGiveWay(t *testing.T) {
	budget := memory.NewBudget(16 * mib)
	w := newWindowClient(t, claimingConfig(budget))
	require.True(t, new(memory.Request).Take(budget, 0, 3*mib))
	m := zeroAnswerRequest(askWrite, 1, mib)
	stalled := w.upload(m[:headWindow])
	waiting := w.upload(m[:headWindow])
	require.Equal(t, 1, budget.NumWaiting())
	w.advanceSeconds(5)
	require.Equal(t, map[string]int{"REFUSED_STREAM": 1}, w.awaitEnds(stalled))
	w.waitFor("the upload did not get a turn", func() bool { return w.stateOf(waiting).granted > 0 })
}

// TestBurstOfWrites sends so many writes that the server drops some answers to save memory. Those calls must fail,
// because it is unsafe to run a write again.
func TestBurstOfWrites(t *testing.T) {
	w, ids, runs := burst(t, 300, askWrite)
	require.LessOrEqual(t, w.conn.queuedNow(), 256*mib)
	w.setWindows(maxWindow)
	require.Equal(t, map[string]int{endOK: 256, "2": 44}, w.awaitEnds(ids...))
	require.EqualValues(t, 300, runs.Load())
}

// TestPostponedCallsResume checks that a waiting call resumes when memory is freed. Each case frees the memory in a
// different way.
func TestPostponedCallsResume(t *testing.T) {
	for name, end := range map[string]func(*windowClient, ...uint32){
		"read":     func(w *windowClient, _ ...uint32) { w.setWindows(mib << 4) },
		"canceled": (*windowClient).cancel,
		"stalled":  func(w *windowClient, _ ...uint32) { w.advanceSeconds(5) },
	} {
		for _, kind := range []byte{askRead, askWrite} {
			t.Run(name+"/"+string(kind), func(t *testing.T) {
				w := newWindowClient(t, zeroAnswerConfig(func() {}))
				unread := w.startCalls(9, kind, 8*mib)
				w.settle()
				waiting := w.startCalls(2, kind, mib)
				w.settle()
				w.expire(waiting[0])
				require.Equal(t, map[string]int{"4": 1}, w.awaitEnds(waiting[0]))
				require.Zero(t, w.stateOf(waiting[1]).bytes, "the call has not waited")
				w.send(appendWindowUpdate(nil, waiting[1], mib))
				end(w, unread...)
				w.requireOK(waiting[1])
			})
		}
	}
}

// TestSendersAreWoken ends calls whose handlers are blocked in a send. The handlers must wake up, and another call on
// the same connection must succeed.
func TestSendersAreWoken(t *testing.T) {
	for name, end := range map[string]func(*windowClient, ...uint32){
		"expired": (*windowClient).expire, "canceled": (*windowClient).cancel,
	} {
		for _, kind := range []byte{askLong, askStream} {
			t.Run(name+"/"+string(kind), func(t *testing.T) {
				w := newWindowClient(t, zeroAnswerConfig(func() {}))
				unread := w.startCalls(40, kind, 2*mib)
				w.settle()
				require.Greater(t, w.conn.queuedNow(), maxUnreadBytes)
				other := w.startCalls(1, askWrite, 10)
				end(w, unread...)
				w.requireOK(other...)
				w.advanceSeconds(60)
				require.Empty(t, w.conn.callsNow())
			})
		}
	}
}

// TestStalledUploads checks that stalled uploads do not block other uploads, and are eventually reset.
func TestStalledUploads(t *testing.T) {
	w := newWindowClient(t, zeroAnswerConfig(func() {}))
	m := zeroAnswerRequest(askWrite, 1, 2*streamWindow)
	// The server has maxUploads slots for large uploads. Fill them all with uploads that stall.
	var stalled []uint32
	for range 10 * maxUploads {
		stalled = append(stalled, w.upload(m[:100]))
	}
	id := w.upload(m[:headWindow])
	w.settle()
	require.Zero(t, w.stateOf(id).granted, "the upload has not waited")
	w.advanceSeconds(2)
	w.waitFor("the upload did not get a turn", func() bool { return w.stateOf(id).granted >= len(m)-headWindow })
	w.send(dataFrames(id, flagEndStream, m[headWindow:]))
	w.requireOK(id)
	// A stalled upload can resume and finish at a slow pace.
	for m = m[100:]; len(m) > 100_000; m = m[100_000:] {
		w.send(dataFrames(stalled[0], 0, m[:100_000]))
		w.advanceSeconds(50)
	}
	w.send(dataFrames(stalled[0], flagEndStream, m))
	require.Equal(t, map[string]int{endOK: 1, "REFUSED_STREAM": len(stalled) - 1}, w.awaitEnds(stalled...))
}

// TestStalledUploadsGiveMemoryBack lets stalled uploads take all the memory. A short request must still succeed, and a
// long request must succeed soon afterwards.
func TestStalledUploadsGiveMemoryBack(t *testing.T) {
	w := newWindowClient(t, zeroAnswerConfig(func() {}))
	m := zeroAnswerRequest(askWrite, 1, 2*mib-14)
	for i := range maxUploads {
		if i == maxUploadBytes/(2*mib) {
			w.settle()
			w.advanceSeconds(uploadStallTicks) // The earlier uploads now count as stalled, so the server admits more.
		}
		w.upload(m[:len(m)-1])
	}
	w.waitFor("the uploads did not use up the memory", func() bool { return w.conn.incompleteBytes == maxIncompleteBytes })
	for _, m := range [][]byte{zeroAnswerRequest(askWrite, 1, 0), m} {
		id := w.upload(m)
		w.send(data(id, flagEndStream, nil))
		w.requireOK(id)
		w.advanceSeconds(5)
	}
}

// TestSecondMessage checks that a unary call with more than one message is refused without waiting for its end.
func TestSecondMessage(t *testing.T) {
	_, _, address := serve(t, Config{})
	c := dial(t, address)
	for _, size := range []int{1, 100_000, headWindow - 9, mib} {
		s, err := c.NewStream(timeoutContext(t), &grpc.StreamDesc{ClientStreams: true}, pathUnary)
		require.NoError(t, err)
		for range 2 {
			_ = s.SendMsg(wrapperspb.Bytes(make([]byte, size))) // If SendMsg fails, RecvMsg returns the error.
		}
		err = s.RecvMsg(new(wrapperspb.BytesValue))
		require.Equal(t, codes.Internal, status.Code(err), "%d bytes", size)
		require.ErrorContains(t, err, "multiple request messages")
	}
}

// TestReaderWaitsForOrphans cancels so many running calls that the server stops reading the connection. Reading must
// resume once their handlers return.
func TestReaderWaitsForOrphans(t *testing.T) {
	gate := make(chan struct{})
	w := newWindowClient(t, zeroAnswerConfig(func() { <-gate }))
	ids := w.startCalls(maxOrphans, askWrite, 1)
	w.cancel(ids[1:]...)
	_, err := w.write(appendReset(nil, ids[0], codeCancel))
	require.NoError(t, err)
	w.waitFor("the canceled calls did not reach maxOrphans", func() bool { return w.conn.orphans == maxOrphans })
	close(gate)
	w.requireOK(w.startCalls(1, askWrite, 1)...)
}

// TestReaderWaitsForWriter checks that the server stops reading while its output is unread. If the client starts to
// read, the server resumes. Otherwise the server closes the connection.
func TestReaderWaitsForWriter(t *testing.T) {
	for _, reads := range []bool{true, false} {
		srv, _ := run(t, Config{Clock: clock.NewManual(now())})
		r := dialRaw(t, srv, true)
		c := connsOf(srv)[0]
		sent := make(chan error, 1)
		go func() {
			_, err := r.push(testTimeout, maxUnsent, func(int) (b []byte) {
				for range 100 {
					h, _ := r.request("/no/Method", flagEndStream)
					b = append(b, h...)
				}
				return b
			})
			sent <- err
		}()
		full := func() bool { return c.writing && c.outputLen() > maxUnsent }
		require.Eventually(t, func() bool { return holdsUnderLock(c, full) }, testTimeout, pollInterval)
		if reads {
			go func() { _, _ = io.Copy(io.Discard, r) }()
			require.NoError(t, <-sent)
		} else {
			c.tick(srv.ticks.Add(60))
			require.Eventually(t, func() bool { return len(connsOf(srv)) == 0 }, testTimeout, pollInterval)
		}
	}
}

// TestSilentClient checks that a client that does not answer pings is disconnected, which wakes a handler
// that is blocked in RecvMsg.
func TestSilentClient(t *testing.T) {
	srv, _ := run(t, Config{Clock: clock.NewManual(now()), KeepaliveInterval: time.Minute})
	r := dialRaw(t, srv, false)
	c := connsOf(srv)[0]
	h, _ := r.request(pathStream, 0)
	_, err := r.write(h)
	require.NoError(t, err)
	receives := func() bool { return len(c.calls) == 1 && !c.writing }
	require.Eventually(t, func() bool { return holdsUnderLock(c, receives) }, testTimeout, pollInterval)
	c.tick(srv.ticks.Add(60))
	c.tick(srv.ticks.Add(20))
	srv.handlers.Wait()
	require.ErrorIs(t, c.waitForRoom(), errKeepaliveTimeout)
}

// TestLonePingIsAnswered checks that the server answers a ping even if it has nothing else to send.
func TestLonePingIsAnswered(t *testing.T) {
	srv, _ := run(t, Config{Clock: clock.NewManual(now())})
	r := dialRaw(t, srv, true)
	require.NoError(t, r.SetDeadline(now().Add(testTimeout)))
	_, err := r.write(appendPing(nil, 0, make([]byte, 8)))
	require.NoError(t, err)
	kind, _, _ := r.next()
	require.Equal(t, framePing, kind)
}

// TestCallWithoutMessage checks that a call that sends only headers is eventually reset.
func TestCallWithoutMessage(t *testing.T) {
	w := newWindowClient(t, zeroAnswerConfig(func() {}))
	w.advanceSeconds(100)
	headers, id := w.request(pathUnary, 0)
	w.send(headers)
	w.advanceSeconds(30)
	require.NotEmpty(t, w.conn.callsNow())
	w.advanceSeconds(31)
	require.Equal(t, map[string]int{"REFUSED_STREAM": 1}, w.awaitEnds(id))
}

// TestWindowProbe checks that the server delays its acks of grpc-go's windowProbe pings, and that the client's windows
// still grow.
func TestWindowProbe(t *testing.T) {
	srv, _ := run(t, zeroAnswerConfig(func() {}))
	client, err := grpc.NewClient("passthrough:///pipe", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.ForceCodecV2(discardCodec{defaultCodec()})),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			client, server := net.Pipe()
			srv.accepting.Add(1)
			go srv.serveConn(server)
			return client, nil
		}))
	require.NoError(t, err)
	defer client.Close()
	call := func(size uint32) {
		require.NoError(t, client.Invoke(t.Context(), pathUnary, wrapperspb.Bytes(binary.BigEndian.AppendUint32([]byte{askRead}, size)), nil))
	}
	for range 20 {
		call(100)
	}
	w := &windowClient{t: t, conn: connsOf(srv)[0]}
	w.waitFor("the ack of the first probe was not delayed", func() bool {
		return w.conn.probePending && w.conn.probeAckEnd == 0
	})
	w.conn.tick(srv.ticks.Load())
	w.waitFor("the tick did not ack the probe", func() bool { return !w.conn.probePending })
	for range 10 {
		call(mib)
	}
	w.waitFor("the client did not widen its windows", func() bool { return w.conn.initialWindow > defaultWindow })
}

type discardCodec struct{ encoding.CodecV2 }

func (discardCodec) Unmarshal(mem.BufferSlice, any) error { return nil }

// Ending all calls of a connection must take linear time.
func TestEndingAllCallsTakesLinearTime(t *testing.T) {
	c := New(Config{}).newConn(&scriptedConn{}, nil)
	c.sendWindow = 0
	began := sysmon.CPUTime()
	for id := range uint32(200_000) {
		s := &Call{conn: c, request: &request{}, id: id, sendWindow: 1, headerSent: true}
		c.calls[id] = s
		s.sendLocked(s.prefix[:], nil)
		s.queue = nil // Keep the cost of freeing buffers out of the measured CPU time.
	}
	require.Len(t, c.calls, c.activeCalls.Len())
	queued := sysmon.CPUTime()
	for _, s := range c.calls {
		c.abandon(s)
	}
	require.Zero(t, c.activeCalls.Len())
	// Ending the calls should cost about as much CPU time as queueing them. If each call had to be searched for in
	// c.activeCalls, the cost would be over 30 times as high.
	require.Less(t, sysmon.CPUTime()-queued, 20*(queued-began))
}
