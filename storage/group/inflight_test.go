package group

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// A request whose caller has given up is already counted as abandoned. It must not be counted as lost, too.
func TestAbandonedRequestIsNotLost(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	var waiting, abandoned Proposal
	waiting.Set(t.Context(), &evaluate.Put{}, nil)
	abandoned.Set(ended, &evaluate.Put{}, nil)
	var f inflightQueue
	f.add(inflightEntry{waiting: []*Proposal{&waiting, &abandoned}})
	require.Equal(t, 1, f.fail(ErrLeaderChanged))
	_, err := waiting.Wait()
	require.ErrorIs(t, err, ErrLeaderChanged)
}
