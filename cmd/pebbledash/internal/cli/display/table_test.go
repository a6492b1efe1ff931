package display

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// One very long key must not pad all other rows to its length.
func TestTableWithLongCell(t *testing.T) {
	var out strings.Builder
	long := strings.Repeat("k", 2000)
	table := NewTableWriter(&out)
	for _, key := range []string{"a", "bb", long, "c"} {
		table.Row(key, 1)
	}
	require.NoError(t, table.Flush())
	require.Equal(t, "a   1\nbb  1\n"+long+"  1\nc  1\n", out.String())
}
