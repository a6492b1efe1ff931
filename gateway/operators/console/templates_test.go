package console

import (
	"testing"

	"github.com/jba/templatecheck"
	"github.com/stretchr/testify/require"
)

// A template finds a misspelled field only if it runs that branch. This test checks all branches against the types.
func TestTemplatesMatchTheirData(t *testing.T) {
	dataOf := map[string]any{
		"overview": overview{}, "store": storePage{}, "find": &findPage{}, "keys": &keysPage{}, "object": &objectPage{},
		"versions": versionsPage{}, "diff": diffPage{}, "changed": &changesPage{}, "live": &livePage{}, "error": failure{},
		"planes": planesPage{}, "state": struct{}{},
	}
	for _, r := range routes {
		if r.page != "" {
			require.Contains(t, dataOf, r.page)
		}
	}
	for page, data := range dataOf {
		layout, err := new(console).parse(page)
		require.NoError(t, err)
		require.NoError(t, templatecheck.CheckHTML(layout, view{}), page)
		require.NoError(t, templatecheck.CheckHTML(layout.Lookup("content"), data), page)
	}
}
