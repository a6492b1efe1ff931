package connect

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/backup"
)

func TestWhileInUse(t *testing.T) {
	errDisk := errors.New("the disk has failed")
	for _, test := range []struct {
		name string
		// The repository is in use for heldFor. Afterwards an attempt returns outcome.
		heldFor time.Duration
		outcome error
		timeout time.Duration

		wantErr  error
		wantWait time.Duration
	}{
		{name: "free", timeout: time.Hour},
		{name: "another error", outcome: errDisk, timeout: time.Hour, wantErr: errDisk},
		{name: "released", heldFor: 30 * time.Second, timeout: time.Hour, wantWait: 30 * time.Second},
		{name: "never released", heldFor: time.Hour, timeout: time.Hour, wantErr: backup.ErrInUse, wantWait: lockWait},
		{name: "interrupted", heldFor: time.Hour, timeout: time.Second, wantErr: context.DeadlineExceeded, wantWait: time.Second},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), test.timeout)
				defer cancel()
				var clk clock.Real
				var stderr strings.Builder
				began := clk.Now()
				got, err := WhileInUse(ctx, &stderr, func(context.Context) (string, error) {
					if clk.Since(began) < test.heldFor {
						return "", fmt.Errorf("cannot lock: %w", backup.ErrInUse)
					}
					return "done", test.outcome
				})
				require.ErrorIs(t, err, test.wantErr)
				if err == nil {
					require.Equal(t, "done", got)
				}
				require.GreaterOrEqual(t, clk.Since(began), test.wantWait)
				require.LessOrEqual(t, clk.Since(began), test.wantWait+maxLockPause)
				if test.wantWait == 0 {
					require.Empty(t, stderr.String())
				} else {
					require.Equal(t, "the repository is in use; waiting up to 1m0s for it\n", stderr.String())
				}
			})
		})
	}
}
