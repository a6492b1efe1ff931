package undo

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/history"
)

// A workload must not return without its purged Secret. If the Secret still exists, nothing is missing.
func TestPurgedObjectStopsUndoIfDeleted(t *testing.T) {
	for _, isDeleted := range []bool{false, true} {
		var s Step
		new(Plan).chooseAction(&s, &Change{Old: []byte(history.PurgedValue), Deleted: isDeleted})
		require.Equal(t, Refuse, s.Action)
		require.Equal(t, isDeleted, s.Encrypted)
	}
}
