package etcddir

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// file returns a file of the log with the given entries, as pairs of term and index.
func (c *chain) file(entries ...uint64) []byte {
	b := c.append(c.append(nil, kindChecksum, nil), kindMetadata, numbers(7, 8))
	for i := 0; i < len(entries); i += 2 {
		b = c.append(b, kindEntry, appendData(numbers(0, entries[i], entries[i+1]), 4, bytes.Repeat([]byte{'x'}, 1500)))
	}
	return b
}

func TestLog(t *testing.T) {
	tear := func(b []byte) { clear(b[len(b)-1200:]) }
	for name, tc := range map[string]struct {
		change  func(first, second []byte)
		applied Position
		want    string
	}{
		"a new leader replaces entries": {func(_, _ []byte) {}, Position{1, 1}, "3 up to {2 4}"},
		"a snapshot replaces entries":   {func(_, _ []byte) {}, Position{3, 2}, "0 up to {3 2}"},
		"torn end":                      {func(_, b []byte) { tear(b) }, Position{1, 1}, "2 up to {2 3}"},
		"torn middle":                   {func(b, _ []byte) { tear(b) }, Position{1, 1}, "is damaged"},
		"flipped bit":                   {func(_, b []byte) { b[200]++ }, Position{1, 1}, "wrong checksum"},
		"damage in an applied file":     {func(b, _ []byte) { b[200]++ }, Position{2, 6}, "0 up to {2 6}"},
	} {
		var c chain
		dir := t.TempDir()
		first := c.file(1, 1, 1, 2, 1, 3, 1, 4, 1, 5)
		second := c.file(2, 3, 2, 4)
		tc.change(first, second)
		for i, content := range [][]byte{first, second} {
			require.NoError(t, os.WriteFile(filepath.Join(dir, fmt.Sprintf(logFileFormat, i, 6*i)), append(content, make([]byte, 999)...), 0o600))
		}
		require.NoError(t, Seal(dir))
		tail := logTail{applied: tc.applied}
		if err := tail.read(t.Context(), dir); err != nil {
			require.ErrorContains(t, err, tc.want, name)
		} else {
			require.Equal(t, tc.want, fmt.Sprint(len(tail.entries), " up to ", tail.last()), name)
		}
	}
}

func TestGapIsRefused(t *testing.T) {
	for _, tail := range []logTail{{commit: 1}, {entries: []entry{{Position: Position{1, 2}}}}} {
		_, err := (&Dir{tail: tail}).Replay(t.Context())
		require.ErrorContains(t, err, "gap")
	}
}

func FuzzLog(f *testing.F) {
	f.Add(new(chain).file(1, 1))
	f.Add(numbers(0, 1, 2))
	f.Fuzz(func(_ *testing.T, data []byte) {
		_ = new(chain).read(data, new(logTail).add)
		_ = new(chain).read(new(chain).append(nil, kindEntry, data), new(logTail).add)
		_, _ = entry{data: data}.decode()
	})
}
