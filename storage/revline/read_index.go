package revline

import "context"

type readIndexKey struct{}

// WithReadIndex returns a context whose linearizable reads use the given revision while it is not compacted. They then need
// no leader. The revision 0 cancels that.
//
// REQUIRES: the revision is a read index for all groups, and was requested after the client's call had arrived.
func WithReadIndex(ctx context.Context, revision int64) context.Context {
	return context.WithValue(ctx, readIndexKey{}, revision)
}

// ReadIndexOf returns the revision that was passed to [WithReadIndex], or 0.
func ReadIndexOf(ctx context.Context) int64 {
	revision, _ := ctx.Value(readIndexKey{}).(int64)
	return revision
}
