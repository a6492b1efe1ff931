package rows

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/operators/console"
)

func TestEveryConsolePageHasRow(t *testing.T) {
	all := allRows(t)
	for _, route := range console.Routes() {
		hasRow := slices.ContainsFunc(all, func(r *Row) bool { return strings.HasPrefix(r.Page+"?", console.Path+route+"?") })
		require.True(t, hasRow, "the page %q has no row", route)
	}
}
