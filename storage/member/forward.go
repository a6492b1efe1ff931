package member

import (
	"cmp"
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"sync"

	"github.com/pebbledash/pebbledash/pkg/tracing"
	"github.com/pebbledash/pebbledash/pkg/wire"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/evaluate/codec"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// Forwarding is batched in both directions. The writes of one batch go to the sequencer in one message, and the answers
// of one commit come back in one message.

// maxInlineBytes is the largest payload that is decoded or encoded inline. A larger payload gets its own goroutine, so
// that it does not delay other requests.
const maxInlineBytes = 64 << 10

// ErrTooLargeToForward means that a write does not fit into a message to the sequencer. The write had no effect.
var ErrTooLargeToForward = errors.New("member: the request is too large to forward")

// forwarded is a write that this member sends to the sequencer.
type forwarded struct {
	// call is the latest attempt. Hold pending.mu to replace it, or to read it while it may be under way.
	call *peer.AsyncCall
	// firstCall saves an allocation.
	firstCall peer.AsyncCall
	// room is the memory for the answer to call.
	room     answerRoom
	pending  *pendingAnswers
	proposal *group.Proposal
	// revision is the answer's revision. The answer is held back until this member has applied that revision.
	revision int64
	// abandoned is set when the caller stops waiting. pending.mu guards it.
	abandoned bool
}

// Abandoned implements group.Executor.
func (f *forwarded) Abandoned() {
	f.pending.abandon(f)
	f.call.Cancel() // No other attempt replaces the call of an abandoned write.
}

// prepareRetry prepares another attempt with the given room. It returns false if the caller has stopped waiting.
func (f *forwarded) prepareRetry(room answerRoom) bool {
	f.pending.mu.Lock()
	defer f.pending.mu.Unlock()
	if !f.abandoned {
		f.call = &peer.AsyncCall{UserData: f, Flow: f.call.Flow}
		f.room = room
	}
	return !f.abandoned
}

// sentWrite is the message that carries a forwarded write.
type sentWrite struct {
	op           evaluate.Op
	tableVersion evaluate.TableVersion
	// maxAnswerBytes is 0 if the sender sets no limit.
	maxAnswerBytes int
}

// appendWrite encodes a write for the sequencer. The encoding is part of the protocol between members.
func appendWrite(dst []byte, w sentWrite) (method byte, _ []byte) {
	switch {
	case w.maxAnswerBytes > 0:
		method = peerapi.MethodDoLimited
		dst = binary.AppendUvarint(dst, uint64(w.maxAnswerBytes))
	case w.tableVersion.Table != "":
		method = peerapi.MethodDoChecked
	default:
		return peerapi.MethodDo, codec.AppendOp(dst, w.op)
	}
	return method, codec.AppendOp(appendTableVersion(dst, w.tableVersion), w.op)
}

// decodeWrite reverses appendWrite.
func decodeWrite(method byte, payload []byte) (w sentWrite, err error) {
	if method == peerapi.MethodDoLimited {
		limit, n := binary.Uvarint(payload)
		if n <= 0 || limit == 0 || limit > math.MaxInt32 {
			return w, errors.New("member: malformed request: cannot decode the limit of an answer")
		}
		w.maxAnswerBytes = int(limit)
		payload = payload[n:]
	}
	if method != peerapi.MethodDo {
		if w.tableVersion, payload, err = decodeTableVersion(payload); err != nil {
			return w, err
		}
	}
	w.op, err = codec.DecodeOp(payload)
	return w, err
}

// forward sends writes to the sequencer. The transport delivers the answers to writePath.onAnswers.
func (wp *writePath) forward(fs []*forwarded) {
	const overhead = 64 // approximate size of an encoded write without its keys and values
	size := 0
	for _, f := range fs {
		size += f.proposal.Size() + overhead
	}
	buf := make([]byte, 0, size)
	calls := make([]*peer.AsyncCall, 0, len(fs))
	for _, f := range fs {
		// Do not send a write that is already cancelled. The sequencer would not learn of the cancellation, and would
		// execute the write.
		err := f.proposal.Context().Err()
		if err == nil && f.room.bytes > 0 {
			err = evaluate.MemoryOf(f.proposal.Context()).Expect(f.room.bytes)
		}
		if err == nil {
			w := sentWrite{op: f.proposal.Op, tableVersion: f.proposal.TableVersion}
			if f.room.isLimit {
				w.maxAnswerBytes = f.room.bytes
			}
			start := len(buf)
			f.call.Method, buf = appendWrite(buf, w)
			f.call.Payload = buf[start:len(buf):len(buf)]
		}
		if len(f.call.Payload) > peer.MaxPayloadBytes {
			err = ErrTooLargeToForward
		}
		if err != nil {
			f.proposal.Answer(evaluate.Result{}, err)
			group.Finish(f.proposal)
			continue
		}
		wp.env.Trace(f.proposal.Context()).Mark(tracing.Forwarded)
		calls = append(calls, f.call)
	}
	wp.network.Peers().CallAsync(wp.seq.Remote(), calls) // If no sequencer is known, the calls fail with peer.ErrNotSent.
	for _, c := range calls {
		c.Payload = nil // No claim counts this copy, so it must not wait for the answer.
	}
}

// onAnswers receives the sequencer's answers. It must not block, so it decodes each long answer on a new goroutine.
func (wp *writePath) onAnswers(calls []*peer.AsyncCall) {
	wp.handleAnswers(slices.DeleteFunc(calls, func(c *peer.AsyncCall) bool {
		reply, _ := c.Outcome()
		if len(reply) > maxInlineBytes {
			go wp.handleAnswers([]*peer.AsyncCall{c})
		}
		return len(reply) > maxInlineBytes
	}))
}

// handleAnswers delivers failures immediately. It holds back each successful answer until this member has applied the
// answer's revision. It sends a write again if its answer needs more room.
func (wp *writePath) handleAnswers(calls []*peer.AsyncCall) {
	var failed []*group.Proposal
	var retries []*forwarded
	done := make([]*forwarded, 0, len(calls))
	var newest int64
	for _, c := range calls {
		f := c.UserData.(*forwarded)
		wp.env.Trace(f.proposal.Context()).Mark(tracing.Returned)
		reply, err := c.Outcome()
		var res evaluate.Result
		switch {
		case err == nil:
			res, err = codec.DecodeResult(reply)
			evaluate.MemoryOf(f.proposal.Context()).Resize(res.Bytes())
		case wp.env.StopCtx().Err() != nil:
			err = group.ErrStopped
		default:
			err = peerapi.FromRemote(err)
			if room, ok := wp.nextRoom(f.proposal.Op, f.room, err); ok {
				if f.prepareRetry(room) {
					retries = append(retries, f)
				}
				continue
			}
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
	group.Finish(failed...)
	if len(retries) > 0 {
		go wp.forward(retries) // Encoding a large write would delay the other answers.
	}
	if len(done) > 0 {
		wp.replicas.Line.ObserveRevision(newest)
		wp.pending.add(done)
		wp.releaseAnswers() // Answer the forwarded writes whose revisions this member has already applied.
		if wp.env.StopCtx().Err() != nil {
			// The member is stopping, and may already have called failAnswers. Call it again for the new writes.
			wp.failAnswers()
		}
	}
}

// releaseAnswers completes each forwarded write once this member has applied everything up to the write's revision.
func (wp *writePath) releaseAnswers() {
	ready := wp.pending.takeUpTo(wp.replicas.Line.Closed())
	for _, p := range ready {
		wp.env.Trace(p.Context()).Mark(tracing.Ready)
	}
	group.Finish(ready...)
}

// failAnswers fails all pending answers. It is called when the member stops.
func (wp *writePath) failAnswers() {
	rest := wp.pending.takeUpTo(math.MaxInt64)
	for _, p := range rest {
		p.Answer(evaluate.Result{}, group.ErrStopped)
	}
	group.Finish(rest...)
}

// pendingAnswers holds the writes that the sequencer has answered but this member has not applied yet.
type pendingAnswers struct {
	mu   sync.Mutex   // guards the fields below; no other lock is taken while it is held
	list []*forwarded // sorted by revision
	// abandoned counts the writes in pendingAnswers.list whose callers have stopped waiting. The count may be too high.
	abandoned int
}

func isAbandoned(f *forwarded) bool { return f.abandoned }

// abandon marks the write f for removal from the list, because its caller has stopped waiting. This keeps the list from
// growing without bound while the disk stalls.
func (pa *pendingAnswers) abandon(f *forwarded) {
	pa.mu.Lock()
	defer pa.mu.Unlock()
	f.abandoned = true
	// Removing abandoned writes takes a scan of the whole list, so wait until about half of the list is abandoned.
	if pa.abandoned++; pa.abandoned > len(pa.list)/2 {
		pa.list = slices.DeleteFunc(pa.list, isAbandoned)
		pa.abandoned = 0
	}
}

func byRevision(a, b *forwarded) int { return cmp.Compare(a.revision, b.revision) }

func (pa *pendingAnswers) add(fs []*forwarded) {
	pa.mu.Lock()
	defer pa.mu.Unlock()
	if fs = slices.DeleteFunc(fs, isAbandoned); len(fs) == 0 {
		return
	}
	sorted := len(pa.list) == 0 || pa.list[len(pa.list)-1].revision <= fs[0].revision
	pa.list = append(pa.list, fs...)
	if !sorted || !slices.IsSortedFunc(fs, byRevision) {
		slices.SortFunc(pa.list, byRevision)
	}
}

// takeUpTo removes and returns the writes whose answers carry the given revision or a lower one.
func (pa *pendingAnswers) takeUpTo(revision int64) []*group.Proposal {
	pa.mu.Lock()
	defer pa.mu.Unlock()
	var ready []*group.Proposal
	for _, f := range pa.list {
		if f.revision > revision {
			break
		}
		ready = append(ready, f.proposal)
	}
	pa.list = slices.Delete(pa.list, 0, len(ready))
	return ready
}

// appendTableVersion encodes v for another member.
func appendTableVersion(dst []byte, v evaluate.TableVersion) []byte {
	dst = binary.AppendUvarint(dst, uint64(v.Version))
	return append(binary.AppendUvarint(dst, uint64(len(v.Table))), v.Table...)
}

// decodeTableVersion decodes a table version that appendTableVersion encoded. It also returns the remaining bytes.
func decodeTableVersion(data []byte) (v evaluate.TableVersion, rest []byte, err error) {
	r := wire.NewReader(data)
	version := r.Int()
	table := r.Bytes()
	if r.Err() != nil {
		return v, nil, errors.New("member: malformed request: cannot decode a table version")
	}
	return evaluate.TableVersion{Table: string(table), Version: version}, r.Rest(), nil
}
