package member

import (
	"context"
	"errors"
	"time"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/evaluate/codec"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// serveBatch serves calls that arrived together from another member. Small, simple writes are submitted as one batch.
// Each remaining call gets its own goroutine.
func (wp *writePath) serveBatch(_ uint64, calls []*peer.Incoming) {
	b := wp.newBatch()
	for _, c := range calls {
		if !b.addIncoming(c) {
			c.Serve()
		}
	}
	b.Submit()
}

// addIncoming adds a forwarded call to the batch, and reports whether it did. It adds only small writes that touch a
// single group and delete no range.
func (b *WriteBatch) addIncoming(c *peer.Incoming) bool {
	wp := b.writes
	isWrite := c.Method() == peerapi.MethodDo || c.Method() == peerapi.MethodDoChecked || c.Method() == peerapi.MethodDoLimited
	if !isWrite || !wp.seq.IsLocal() || len(c.Payload()) > maxInlineBytes {
		return false
	}
	w, err := decodeWrite(c.Method(), c.Payload())
	if err != nil || !wp.canBatch(w.op) {
		return false
	}
	claim, ok := wp.claimFor(c.Context(), w, len(c.Payload()))
	if !ok {
		return false
	}
	p := &group.Proposal{UserData: c, TableVersion: w.tableVersion}
	p.Set(claim, w.op, peerReplier{})
	if !b.addLocal(p) {
		claim.Close()
		return false
	}
	return true
}

// maxMemoryWait is how long a forwarded write waits for memory. The refusal must arrive before the write times out.
const maxMemoryWait = 3 * time.Second

// serveWrite is the blocking path for forwarded writes that serveBatch cannot complete.
func (wp *writePath) serveWrite(ctx context.Context, method byte, payload []byte) ([]byte, error) {
	w, err := decodeWrite(method, payload)
	if err != nil {
		return nil, err
	}
	claim, ok := wp.claimFor(ctx, w, len(payload))
	if !ok {
		return nil, group.ErrTooManyRequests
	}
	defer claim.Close()
	res, err := wp.doLocal(claim, w.op, w.tableVersion)
	if errors.Is(err, evaluate.ErrNoMemory) {
		bounded, cancel := context.WithTimeout(ctx, maxMemoryWait)
		defer cancel()
		for errors.Is(err, evaluate.ErrNoMemory) {
			if claim.AwaitMissing(bounded) != nil {
				return nil, group.ErrTooManyRequests
			}
			res, err = wp.doLocal(claim, w.op, w.tableVersion)
		}
	}
	if err != nil {
		return nil, err
	}
	return encodeAnswer(&res), nil
}

// encodeAnswer allocates once. A growing buffer would allocate several times the size of a long answer.
func encodeAnswer(res *evaluate.Result) []byte {
	return codec.AppendResult(make([]byte, 0, res.Bytes()), res)
}

// peerReplier returns the outcomes of forwarded writes to the members that forwarded them.
type peerReplier struct{}

// Finished implements group.Listener.
func (peerReplier) Finished(ps []*group.Proposal) {
	var answers peer.Answers
	var buf []byte
	for _, p := range ps {
		call := p.UserData.(*peer.Incoming)
		res, err := p.Outcome()
		isLong := err == nil && res.Bytes() > maxInlineBytes
		if !isLong {
			closeClaim(p)
		}
		if err != nil && needsGoroutine(err) {
			call.Serve()
			continue
		}
		if p.Context().Err() != nil {
			p.GiveUp() // The caller has stopped waiting. Count that in the group's metrics.
		}
		switch {
		case err != nil:
			answers.Add(call, nil, peerapi.ToRemote(err))
		case isLong:
			go func() {
				defer closeClaim(p)
				var answers peer.Answers
				answers.Add(call, encodeAnswer(res), nil)
				answers.Send()
			}()
		default:
			start := len(buf)
			buf = codec.AppendResult(buf, res)
			answers.Add(call, buf[start:len(buf):len(buf)], nil)
		}
	}
	answers.Send()
}

func closeClaim(p *group.Proposal) {
	if claim, ok := p.Context().(MemoryClaim); ok {
		claim.Close()
	}
}

// needsGoroutine reports whether a write that failed with err must be retried with doLocal, on its own goroutine.
func needsGoroutine(err error) bool {
	_, uncounted := errors.AsType[*evaluate.UncountedError](err)
	return uncounted || errors.Is(err, evaluate.ErrMultiGroup) || errors.Is(err, evaluate.ErrNoMemory)
}
