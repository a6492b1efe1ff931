package admission

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSweep(t *testing.T) {
	limits, err := ParseResourceLimits("events#1")
	require.NoError(t, err)
	l := newLimiter(t, Config{Resources: limits})
	request := func(resource string) {
		v := l.Arrive("", put("/registry/"+resource+"/a"))
		require.True(t, v.Admitted())
		v.Leave()
	}
	running := l.Arrive("", put("/registry/secrets/a"))
	defer running.Leave()
	request("pods")
	for i := range maxResources {
		request(fmt.Sprint("gone", i))
	}
	l.Sweep()
	require.Equal(t, otherName, l.resourceOf([]byte("/registry/late/a")).name)
	request("pods")
	l.Sweep()
	request("late")
	require.Equal(t, []string{"events", "late", "pods", "secrets"}, slices.Sorted(maps.Keys(*l.resources.Load())))
}
