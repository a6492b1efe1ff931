package member

import (
	"context"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// heldReader is a Reader that is safe to use during shutdown. Each read holds the databases open.
type heldReader struct {
	evaluate.Reader
	env *node.Env
}

// Get implements evaluate.Reader.
func (h heldReader) Get(key []byte, rev int64) (*mvccpb.KeyValue, error) {
	if !h.env.Hold() {
		return nil, group.ErrStopped
	}
	defer h.env.Release()
	return h.Reader.Get(key, rev)
}

// Scan implements evaluate.Reader.
func (h heldReader) Scan(ctx context.Context, span mvcc.Span, rev int64) (mvcc.Cursor, error) {
	if !h.env.Hold() {
		return nil, group.ErrStopped
	}
	cursor, err := h.Reader.Scan(h.env.UntilStop(ctx), span, rev)
	if err != nil {
		h.env.Release()
		return nil, err
	}
	return &heldCursor{cursor, h.env}, nil
}

// heldCursor keeps the databases open until the cursor is closed.
type heldCursor struct {
	mvcc.Cursor
	env *node.Env
}

// Close implements mvcc.Cursor.
func (c *heldCursor) Close() error {
	defer c.env.Release()
	return c.Cursor.Close()
}
