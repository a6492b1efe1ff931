package group

import (
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// DamagedLog holds the readable entries of a group's log.
type DamagedLog struct {
	Remains *raftlog.Remains
	// Gaps holds the first and the last index of each run of entries that the last EachUnapplied has missed.
	Gaps [][2]uint64
}

// EachUnapplied is like [Log.EachUnapplied], but goes on after entries that are lost. That is possible because an entry
// holds outcomes, which depend on no state.
func (l *DamagedLog) EachUnapplied(store *mvcc.Store, fn func(Unapplied) error) error {
	w := newUnappliedWalk(store, 0, fn)
	l.Gaps = nil
	last := max(store.Applied().Index, 1) // A log begins after entry 1.
	reach := func(index uint64) {
		if index > last+1 {
			l.Gaps = append(l.Gaps, [2]uint64{last + 1, index - 1})
			w.isAfterGap = true
		}
		last = index
	}
	err := l.Remains.Each(store.Group(), last, func(e *raftpb.Entry) error {
		reach(e.GetIndex())
		return w.visit(e)
	})
	reach(l.Remains.Last(store.Group()) + 1)
	return err
}
