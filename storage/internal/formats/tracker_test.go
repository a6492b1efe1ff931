package formats

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/parttest"
	"github.com/pebbledash/pebbledash/storage/internal/records"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// nextFormats is the level of the program that parttest stands for. A new directory is below it.
const nextFormats = group.NewestFormats + 1

func openTracker(t *testing.T, d *parttest.Data, cfg Config) (*Tracker, error) {
	t.Helper()
	return Open(d.Env, d.Dir, d.Replicas, records.New(d.Env, d.Replicas.Core.Store), cfg)
}

func storeLevel(d *parttest.Data, level string) {
	d.WriteRecords(Table, mvcc.RecordWrite{Key: formatsLevelKey, Value: []byte(level)})
}

// A member that has joined through a lagging peer learns the level only from core.
func TestDirectoryFollowsLevel(t *testing.T) {
	d := parttest.Open(t, revline.Config{})
	tracker, err := openTracker(t, d, Config{Newest: nextFormats})
	require.NoError(t, err)
	require.Equal(t, group.FirstFormats, tracker.Level())
	require.False(t, tracker.IsNewest())
	require.Less(t, d.Dir.Formats(), nextFormats)

	storeLevel(d, strconv.Itoa(int(nextFormats)))
	require.NoError(t, tracker.Load())
	require.True(t, tracker.IsNewest())
	require.Equal(t, nextFormats, d.Dir.Formats())
}

func TestUnreadableLevel(t *testing.T) {
	d := parttest.Open(t, revline.Config{})
	storeLevel(d, "seven")
	_, err := openTracker(t, d, Config{Newest: nextFormats})
	require.ErrorContains(t, err, "invalid format level")
}

func TestHoldFormat(t *testing.T) {
	d := parttest.Open(t, revline.Config{})
	held := d.Dir.Formats()
	require.Less(t, held, nextFormats)
	tracker, err := openTracker(t, d, Config{Newest: nextFormats, HoldFormat: true})
	require.NoError(t, err)

	reply, err := tracker.Serve([]byte{0})
	require.NoError(t, err)
	require.Equal(t, []byte{byte(held), byte(nextFormats)}, reply)
	_, err = tracker.Serve([]byte{byte(nextFormats)})
	require.ErrorContains(t, err, "--hold-format")
	require.Equal(t, held, d.Dir.Formats())
}
