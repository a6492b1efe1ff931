package member

import (
	"context"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Changes calls fn for every change in the main revisions [from, to], in order, until fn fails. The key range is given
// by key and end, as in etcd. The events have no PrevKv. If the first requested revision is below the compacted
// revision, Changes returns mvcc.ErrCompacted without calling fn.
//
// REQUIRES: the revisions are closed.
func (m *Member) Changes(
	ctx context.Context, key, end []byte, from, to int64, fn func(*mvccpb.Event) error,
) error {
	if !m.env.Hold() {
		return group.ErrStopped
	}
	defer m.env.Release()
	return m.replicas.Space.Changes(m.env.UntilStop(ctx), mvcc.SpanOf(key, end), from, to, fn)
}

// ChangesAt gives access to the changes made at revision rev, or returns mvcc.ErrCompacted. It returns two functions.
// The first passes each change to a callback, in order, and may be called only once. The second frees the resources,
// and must always be called at the end.
//
// REQUIRES: rev is at or below the closed revision.
func (m *Member) ChangesAt(rev int64) (forEach func(context.Context, func(*mvccpb.Event) error) error, release func(), err error) {
	if !m.env.Hold() {
		return nil, nil, group.ErrStopped
	}
	view, err := m.replicas.Space.OpenChanges(rev)
	if err != nil {
		m.env.Release()
		return nil, nil, err
	}
	forEach = func(ctx context.Context, fn func(*mvccpb.Event) error) error {
		return view.Each(m.env.UntilStop(ctx), mvcc.Span{}, fn)
	}
	return forEach, func() {
		view.Close()
		m.env.Release()
	}, nil
}

// Previous returns the version of the key that was current just before main revision rev, or nil if the key did not
// exist then. Previous can fail with mvcc.ErrCompacted.
func (m *Member) Previous(key []byte, rev int64) (*mvccpb.KeyValue, error) {
	return heldReader{m.replicas.Space, m.env}.Get(key, rev-1)
}
