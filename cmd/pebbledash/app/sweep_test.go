package app

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

func TestSweep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*sweepInterval+time.Minute)
		defer cancel()
		var swept string
		sweep(ctx, clock.Real{}, func() { swept += "a" }, func() { swept += "b" })
		require.Equal(t, "abab", swept)
	})
}
