package options

import (
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

func TestRunningWritesAreLimitedOnRequest(t *testing.T) {
	for arg, want := range map[string]int{
		"--name=default":                       0,
		"--max-mutating-requests-inflight=200": 200,
		"--max-mutating-requests-inflight=10":  10,
	} {
		o := New()
		sections := o.Flags()
		fs := pflag.NewFlagSet("", pflag.ContinueOnError)
		for _, section := range sections.FlagSets {
			fs.AddFlagSet(section)
		}
		require.NoError(t, fs.Parse([]string{arg}))
		cfg := o.Complete(fs.Changed).Config()
		cfg.Flags = sections
		require.Equal(t, want, cfg.MaxRunningWrites(), arg)
	}
}
