package etcddir

import (
	"context"
	"errors"
	"fmt"
)

const (
	// pieceBytes is about how much ReadLog returns.
	pieceBytes = 16 << 20
	// maxCatchUpBytes limits the entries of another member that CatchUp holds in memory.
	maxCatchUpBytes = 256 << 20
)

// ReadLog returns some of the entries after an index, for another member's [Dir.CatchUp].
func ReadLog(ctx context.Context, walDir string, after uint64) (piece []byte, err error) {
	t := logTail{applied: Position{Index: after}, maxBytes: pieceBytes}
	if err := t.read(ctx, walDir); err != nil {
		return nil, err
	}
	var records chain
	for _, e := range t.entries {
		var kind uint64
		if e.changesMembers {
			kind = 1
		}
		piece = records.append(piece, kindEntry, appendData(numbers(kind, e.Term, e.Index), 4, e.data))
	}
	return piece, nil
}

// CatchUp is like [Dir.Replay], but up to the end of a newer log, which fetch reads with [ReadLog]. It skips changes of
// members up to membersIndex, because the caller has that list. Each call begins again at the database.
func (d *Dir) CatchUp(ctx context.Context, end Position, membersIndex uint64, fetch func(after uint64) ([]byte, error)) error {
	t := d.tail
	if t.last() != end {
		t = logTail{applied: t.applied} // The end of this member's log might not be committed.
	}
	for t.last().Index < end.Index {
		after := t.last().Index
		piece, err := fetch(after)
		if err != nil {
			return err
		}
		if err := new(chain).read(piece, t.add); err != nil {
			return fmt.Errorf("cannot decode another member's log: %w", err)
		}
		if t.last().Index <= after || t.hasGap() || t.bytes > maxCatchUpBytes {
			return errors.New("it is too far behind the newest log")
		}
	}
	if t.last().Index != end.Index {
		return errors.New("its log contradicts the newest one")
	}
	return d.replay(ctx, &t, membersIndex)
}
