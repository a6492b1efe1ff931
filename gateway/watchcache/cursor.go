package watchcache

import (
	"bytes"
	"context"

	"github.com/tidwall/btree"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/gateway/internal/pbencode"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// undoEntry holds a key as it was at a [cursor]'s revision. kv is nil if the key did not exist.
type undoEntry struct {
	key []byte
	kv  *mvccpb.KeyValue
}

// cursor is an mvcc.Cursor that reads cached objects at a given revision. It walks a copy of the latest objects, and
// substitutes the older version for each key that has changed since that revision.
type cursor struct {
	ctx  context.Context //nolint:containedctx // It is the context of the cursor's owner.
	err  error
	span mvcc.Span
	// steps counts the calls of Next, so that ctx is checked only every stepsPerCheck keys.
	steps int
	tree  btree.IterG[*mvccpb.KeyValue]
	undo  []undoEntry
	// begun is set once the tree's iterator is positioned.
	begun bool
	// head is the iterator's current item, or nil at the end.
	head    *mvccpb.KeyValue
	current *mvccpb.KeyValue
}

var _ mvcc.Cursor = (*cursor)(nil)

// step moves c.head to the next cached object in the cursor's key range, or sets it to nil at the end.
func (c *cursor) step() {
	ok := false
	if c.begun {
		ok = c.tree.Next()
	} else {
		c.begun = true
		ok = c.tree.Seek(&mvccpb.KeyValue{Key: c.span.Key})
	}
	c.head = nil
	if ok {
		if kv := c.tree.Item(); c.span.Contains(kv.Key) {
			c.head = kv
		}
	}
}

// Next implements mvcc.Cursor.
func (c *cursor) Next() bool {
	if c.steps++; c.steps%stepsPerCheck == 0 {
		c.err = c.ctx.Err()
	}
	if c.err != nil {
		return false
	}
	if !c.begun {
		c.step()
	}
	for {
		if len(c.undo) == 0 {
			c.current = c.head
			if c.head == nil {
				return false
			}
			c.step()
			return true
		}
		u := c.undo[0]
		order := 1
		if c.head != nil {
			order = bytes.Compare(c.head.Key, u.key)
		}
		if order < 0 {
			c.current = c.head
			c.step()
			return true
		}
		if order == 0 {
			c.step()
		}
		c.undo = c.undo[1:]
		if u.kv != nil {
			c.current = u.kv
			return true
		}
	}
}

// Key implements mvcc.Cursor.
func (c *cursor) Key() []byte { return c.current.Key }

// KV implements mvcc.Cursor.
func (c *cursor) KV(keysOnly bool) (*mvccpb.KeyValue, error) {
	if keysOnly {
		return mvcc.WithoutValue(c.current), nil
	}
	return c.current, nil
}

// BorrowKV implements mvcc.Cursor.
func (c *cursor) BorrowKV(kv *mvccpb.KeyValue, keysOnly bool) error {
	from := c.current
	kv.Key = from.Key
	kv.Value = from.Value
	if keysOnly {
		kv.Value = nil
	}
	kv.CreateRevision = from.CreateRevision
	kv.ModRevision = from.ModRevision
	kv.Version = from.Version
	kv.Lease = from.Lease
	return nil
}

// MaxSize implements mvcc.Cursor.
func (c *cursor) MaxSize() int { return pbencode.SizeKV(c.current) }

// CountRest implements mvcc.Cursor.
func (c *cursor) CountRest() (n int64, err error) {
	for c.Next() {
		n++
	}
	return n, c.err
}

// Err implements mvcc.Cursor.
func (c *cursor) Err() error { return c.err }

// Close implements mvcc.Cursor.
func (c *cursor) Close() error {
	c.tree.Release()
	return nil
}
