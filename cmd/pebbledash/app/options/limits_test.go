package options

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRunningWritesAreLimitedOnRequest(t *testing.T) {
	for _, c := range []struct {
		args, environ []string
		want          int
	}{
		{want: 0},
		{args: []string{"--max-mutating-requests-inflight=200"}, want: 200},
		{args: []string{"--max-mutating-requests-inflight=10"}, want: 10},
		{environ: []string{"ETCD_MAX_MUTATING_REQUESTS_INFLIGHT=200"}, want: 200},
	} {
		cfg, errs := parse(c.args, c.environ)
		require.Empty(t, errs)
		require.Equal(t, c.want, cfg.MaxRunningWrites(), "%v %v", c.args, c.environ)
	}
	require.Equal(t, 200, config(t, "max-mutating-requests-inflight: 200").MaxRunningWrites())
}
