package backupsvc

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
)

// retainingStream is a stream whose Send fails, but keeps a reference to the message.
type retainingStream struct {
	changesStream
	kept *backuppb.ChangesResponse
}

func (s *retainingStream) Send(m *backuppb.ChangesResponse) error {
	s.kept = m
	return context.DeadlineExceeded
}

// The store may free a value as soon as changesSender.Write returns. So the message must hold a copy of it.
func TestChangesAreCopied(t *testing.T) {
	stream := new(retainingStream)
	value := []byte("value")
	_, err := changesSender{stream, func() error { return nil }}.Write(value)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	clear(value)
	require.Equal(t, "value", string(stream.kept.Chunk))
}
