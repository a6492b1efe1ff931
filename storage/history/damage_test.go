package history_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/history"
)

// checkReplaced damages every SSTable of a history. The next start must move the history's directory aside and create
// an empty history.
func checkReplaced(t *testing.T, damage func(path string) error) {
	t.Helper()
	h, dir := newTimeline(3), filepath.Join(t.TempDir(), "history")
	m := newMember(t, h, func(c *history.Config) { c.Dir, c.FS = dir, engine.OSFS() })
	for range 20 {
		h.write(time.Minute, "/registry/pods/a")
	}
	h.compact(h.rev)
	m.apply()
	m.scrub(5, nil)
	require.NoError(t, m.history.Close())
	tables, err := filepath.Glob(filepath.Join(dir, "*.sst"))
	require.NoError(t, err)
	require.NotEmpty(t, tables)
	for _, path := range tables {
		require.NoError(t, damage(path))
	}

	replacement, err := history.Open(m.cfg)
	require.NoError(t, err)
	m.history = replacement
	require.Empty(t, m.read(all, time.Time{}, always, false))
	require.DirExists(t, dir+".damaged")
}

func TestMissingTable(t *testing.T) { checkReplaced(t, os.Remove) }

func TestTruncatedTable(t *testing.T) {
	checkReplaced(t, func(path string) error { return os.Truncate(path, 10) })
}

func TestCorruptBlock(t *testing.T) {
	checkReplaced(t, func(path string) error {
		table, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		table[0] ^= 0xff
		return os.WriteFile(path, table, 0o600)
	})
}
