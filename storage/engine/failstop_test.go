package engine

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNothingIsRemovedAfterAbort(t *testing.T) {
	fs := newFailStop(func(error) {})
	fs.FS = NewMem()
	require.NoError(t, errors.Join(fs.MkdirAll("obsolete", 0o700), fs.MkdirAll("needed", 0o700), fs.finishOpen()))
	fs.fail(errors.New("the disk is full"))
	require.NoError(t, fs.Remove("obsolete"))
	fs.abort(errors.New("the manifest cannot be written"))
	require.NoError(t, fs.Remove("needed"))
	left, err := fs.List("")
	require.NoError(t, err)
	require.Equal(t, []string{"needed"}, left)
}

func TestExciseIsNotCanceled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.NoError(t, newDB(nil, nil, "").guardExcise(ctx, context.Context.Err))
}
