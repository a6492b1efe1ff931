package revline

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/pebbledash/pebbledash/pkg/wire"
)

// Promise is a guarantee from the sequencer: once a member has applied the logs up to Indexes, it has every change up
// to revision Closed (docs/protocol.md, 4).
type Promise struct {
	// Epoch is the epoch of the sequencer that made the promise.
	Epoch  uint64
	Closed int64
	// Indexes holds a log index for each group, in the order of Config.Groups.
	Indexes []uint64
}

// maxPromises limits the number of pending promises. A [Promise] is pending until this member has applied the logs up
// to Promise.Indexes.
const maxPromises = 64

// Promise returns a promise for the closed revision. It returns false if this member is not the sequencer.
func (l *Line) Promise() (Promise, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.epoch == 0 {
		return Promise{}, false
	}
	p := Promise{Epoch: l.epoch, Closed: l.closed.Load(), Indexes: make([]uint64, len(l.groups))}
	for i := range l.groups {
		p.Indexes[i] = l.groups[i].index
	}
	return p, true
}

// AddPromise records a [Promise] from the sequencer.
func (l *Line) AddPromise(p Promise) {
	if len(p.Indexes) != len(l.groups) {
		return
	}
	l.update(func() {
		if l.epoch != 0 || p.Closed <= l.closed.Load() {
			return
		}
		if n := len(l.promises); n == maxPromises {
			// The list is full, so replace its newest promise. Keep the old promises, because a lagging member reaches
			// their log indexes first, and needs them to advance its closed revision.
			l.promises = l.promises[:n-1]
		}
		l.promises = append(l.promises, p)
	})
}

// closedByPromisesLocked computes the closed revision from the sequencer's promises. A promise takes effect once this
// member has applied the logs up to Promise.Indexes, and is then removed. The result is 0 if no stored promise has
// taken effect.
func (l *Line) closedByPromisesLocked() int64 {
	var closed int64
	for _, p := range l.promises {
		if p.Closed > closed && l.hasAppliedLocked(p.Indexes) {
			closed = p.Closed
		}
	}
	if closed > 0 {
		l.promises = slices.DeleteFunc(l.promises, func(p Promise) bool { return p.Closed <= closed })
	}
	return closed
}

func (l *Line) hasAppliedLocked(indexes []uint64) bool {
	for i, index := range indexes {
		if l.groups[i].index < index {
			return false
		}
	}
	return true
}

// Append appends the encoded [Promise] to dst.
func (p Promise) Append(dst []byte) []byte {
	dst = binary.AppendUvarint(dst, p.Epoch)
	dst = binary.AppendUvarint(dst, uint64(p.Closed))
	for _, i := range p.Indexes {
		dst = binary.AppendUvarint(dst, i)
	}
	return dst
}

var errBadPromise = errors.New("revline: cannot decode the sequencer's promise message")

// DecodePromise decodes the result of [Promise.Append]. The promise must have the given number of groups.
func DecodePromise(data []byte, groups int) (Promise, error) {
	r := wire.NewReader(data)
	p := Promise{Epoch: r.Uint(), Closed: r.Int(), Indexes: make([]uint64, groups)}
	for i := range p.Indexes {
		p.Indexes[i] = r.Uint()
	}
	if r.Finish() != nil || p.Closed <= 0 {
		return Promise{}, errBadPromise
	}
	return p, nil
}
