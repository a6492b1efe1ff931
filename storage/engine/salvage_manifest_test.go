package engine

import (
	"bytes"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/record"
	"github.com/stretchr/testify/require"
)

// FuzzSalvageRecords reads its input as a manifest. It then writes it as a record, which must survive a flipped bit.
func FuzzSalvageRecords(f *testing.F) {
	f.Add([]byte("an edit"), uint(70))
	f.Add([]byte("\x00\x00\x00\x00\xff\xff\x01"), uint(33))
	f.Fuzz(func(t *testing.T, content []byte, bit uint) {
		content = content[:min(len(content), 1000)]
		_, _ = salvageRecords(slices.Clone(content), func(r []byte) { require.Less(t, len(r), len(content)) })

		var file bytes.Buffer
		w := record.NewWriter(&file)
		want := []string{"a" + string(content), "last"}
		for _, r := range want {
			_, err := w.WriteRecord([]byte(r))
			require.NoError(t, err)
		}
		require.NoError(t, w.Close())
		file.Bytes()[bit/8%uint(file.Len())] ^= 1 << (bit % 8)
		var got []string
		hasGap, _ := salvageRecords(file.Bytes(), func(r []byte) { got = append(got, string(r)) })
		require.Equal(t, want, got)
		require.False(t, hasGap)
	})
}
