package memory

import (
	"container/list"
	"context"
)

const (
	// Uploads wait once their resource holds 1/uploadDivisor of what remains free. So a storm of large writes holds a quarter
	// of the budget. Its short writes pass, and the sequencer has room for three such members.
	uploadDivisor = 3
	// maxTurnBytes takes the place of that quarter in a large budget. More would keep no disk busier, and would be refused by
	// the queues for seats, or time out.
	maxTurnBytes = 32 << 20
)

// An Upload is the memory of a request that is arriving, and whose sender can be made to wait. The zero value holds nothing.
//
// It is admitted with its whole size, so that it can be completed. Until then it holds only its head: the bytes that the
// sender may send unasked. Heads have a pool of their own, so they cannot keep an upload from being admitted.
type Upload struct {
	budget       *Budget
	sender, flow uint64
	bytes        int
	onAdmit      func()

	// Budget.mu guards the fields below.

	// held is the head or the whole upload.
	held Request
	// waiting is the upload's element in Budget.waitingUploads, or nil.
	waiting *list.Element
}

// Begin asks for the memory of an upload. flow is the resource that the request seems to be for. If the upload is not
// admitted at once, it waits with headBytes, and onAdmit later runs on a new goroutine, possibly after [Upload.Release].
// Begin returns [ErrShort] or [ErrTooLarge] if the upload cannot even wait.
func (u *Upload) Begin(b *Budget, sender, flow uint64, bytes, headBytes int, onAdmit func()) (isAdmitted bool, err error) {
	*u = Upload{budget: b, sender: sender, flow: flow, bytes: bytes, onAdmit: onAdmit}
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case bytes > b.totalBytes:
		b.numRefused++
		return false, ErrTooLarge
	case u.fitsLocked():
		u.held.holdLocked(b, &b.uploads, sender, bytes)
		return true, nil
	case !b.admitLocked(&b.heads, sender, headBytes, headBytes):
		return false, ErrShort
	}
	u.held.holdLocked(b, &b.heads, sender, headBytes)
	u.waiting = b.waitingUploads.PushBack(u)
	return false, nil
}

// Await is like Begin, but returns when the upload is admitted. It may be called again once the size is known better. An
// admitted upload then shrinks, or waits anew if it needs over twice its size. After an error, it holds nothing.
func (u *Upload) Await(ctx context.Context, b *Budget, sender, flow uint64, bytes, headBytes int) error {
	if u.budget != nil && u.shrinkOrRelease(bytes) {
		return nil
	}
	admitted := make(chan struct{})
	isAdmitted, err := u.Begin(b, sender, flow, bytes, headBytes, func() { close(admitted) })
	if isAdmitted || err != nil {
		return err
	}
	select {
	case <-admitted:
		return nil
	case <-ctx.Done():
		u.Release()
		return ctx.Err()
	}
}

// shrinkOrRelease reports whether the upload stays admitted for the given size.
func (u *Upload) shrinkOrRelease(bytes int) bool {
	b := u.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if !u.isPromisedLocked(bytes) {
		u.releaseLocked()
		return false
	}
	u.bytes = min(u.bytes, bytes)
	u.held.holdLocked(b, &b.uploads, u.sender, u.bytes)
	return true
}

// isPromisedLocked reports whether the upload's admission covers a request of the given size.
func (u *Upload) isPromisedLocked(bytes int) bool {
	return u.held.pool == &u.budget.uploads && bytes <= 2*u.bytes
}

// fitsLocked reports whether the upload may arrive now.
func (u *Upload) fitsLocked() bool {
	b := u.budget
	// The uploads of other senders do not count for the resource, because they might lie about it and never end.
	arrivingBytes := b.uploads.flowBytes[u.sender]
	flowBytes := b.requests.flowBytes[u.flow] + arrivingBytes
	// The upload's own size is left out here. Otherwise shorter ones could pass it for ever.
	shareBytes := min((b.totalBytes-b.requests.bytes-arrivingBytes)/uploadDivisor, maxTurnBytes)
	hasTurn := flowBytes == 0 || flowBytes < shareBytes
	// Beside many other uploads, a sender has one at a time.
	hasTurn = hasTurn && (arrivingBytes == 0 || b.uploads.bytes < maxTurnBytes)
	return hasTurn && b.fitsPoolLocked(&b.uploads, u.sender, u.bytes, u.bytes) &&
		b.fitsPoolLocked(&b.requests, u.flow, u.bytes, arrivingBytes+u.bytes)
}

// grantUploadsLocked admits the waiting uploads that fit, the oldest first.
func (b *Budget) grantUploadsLocked() {
	var failed *Upload
	for e := b.waitingUploads.Front(); e != nil; {
		u := e.Value.(*Upload)
		e = e.Next()
		if failed != nil && u.sender == failed.sender && u.flow == failed.flow {
			continue // This makes a burst cheap to skip.
		}
		if !u.fitsLocked() {
			failed = u
			continue
		}
		u.stopWaitingLocked()
		u.held.holdLocked(b, &b.uploads, u.sender, u.bytes)
		go u.onAdmit()
	}
}

func (u *Upload) stopWaitingLocked() {
	if u.waiting != nil {
		u.budget.waitingUploads.Remove(u.waiting)
		u.waiting = nil
	}
}

// Release ends the wait, and gives back what the upload holds. REQUIRES: Begin has been called.
func (u *Upload) Release() {
	u.budget.mu.Lock()
	defer u.budget.mu.Unlock()
	u.releaseLocked()
}

func (u *Upload) releaseLocked() {
	wasAdmitted := u.held.pool == &u.budget.uploads
	u.stopWaitingLocked()
	u.held.holdLocked(nil, nil, 0, 0)
	if wasAdmitted {
		u.budget.grantUploadsLocked()
	}
}

// Complete is like [Request.Take], for the request that has arrived as u. It releases u. An upload that was admitted is not
// refused now, unless it has turned out to be for another resource, or to need over twice its size.
//
// REQUIRES: r holds nothing.
func (u *Upload) Complete(r *Request, flow uint64, bytes int) bool {
	b := u.budget
	bytes = max(bytes, u.bytes)
	b.mu.Lock()
	defer b.mu.Unlock()
	defer u.releaseLocked()
	isPromised := flow == u.flow && u.isPromisedLocked(bytes)
	if !isPromised && !b.admitLocked(&b.requests, flow, bytes, bytes) {
		return false
	}
	r.holdLocked(b, &b.requests, flow, bytes)
	return true
}

// CompleteWith is like Complete, for a request that exists already and has the given size. It cannot fail.
//
// REQUIRES: u is admitted, and r holds nothing.
func (u *Upload) CompleteWith(r *Request, bytes int) {
	b := u.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	r.holdLocked(b, &b.requests, u.flow, bytes)
	u.releaseLocked()
}

// HasWaitingUploads reports whether any upload waits to be admitted.
func (b *Budget) HasWaitingUploads() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.waitingUploads.Len() > 0
}
