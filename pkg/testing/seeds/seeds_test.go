package seeds_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
)

func TestFirst(t *testing.T) {
	t.Setenv("PEBBLEDASH_SEED", "")
	require.EqualValues(t, 1, seeds.First(), "every run is the same")
	t.Setenv("PEBBLEDASH_SEED", "7")
	require.EqualValues(t, 7, seeds.First())
	t.Setenv("PEBBLEDASH_SEED", "new")
	one := seeds.First()
	require.NotEqual(t, one, seeds.First())
	t.Setenv("PEBBLEDASH_SEED", "seven")
	require.Panics(t, func() { seeds.First() })
}
