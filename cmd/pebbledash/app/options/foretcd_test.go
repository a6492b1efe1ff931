package options

import (
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

func TestChangesForEtcd(t *testing.T) {
	for args, want := range map[string]string{
		"--name=a --quota-backend-bytes=1024 --corrupt-check-time=90m --auto-compaction-retention=1": "",
		"--history=false --spread-leaders --name=a":                                                  "remove --history --spread-leaders",
		"--quota-backend-bytes=1Ki --memtable-mib=1Gi":                                               "remove --memtable-mib, and write --quota-backend-bytes=1024",
		"--election-timeout=2s --corrupt-check-time=1d":                                              "write --election-timeout=2000 --corrupt-check-time=24h0m0s",
		"--auto-compaction-retention=1d --log-format=text":                                           "write --auto-compaction-retention=24h0m0s --log-format=console",
	} {
		o := New()
		sections := o.Flags()
		fs := pflag.NewFlagSet("", pflag.ContinueOnError)
		visitFlags(sections, fs.AddFlag)
		require.NoError(t, fs.Parse(strings.Fields(args)))
		completed := o.Complete(fs.Changed)
		require.Empty(t, completed.Validate())
		c := completed.Config()
		c.Flags = sections
		require.Equal(t, want, c.ChangesForEtcd(), args)
	}
	require.Contains(t, OwnFlags(), "--history-retention")
	require.NotContains(t, OwnFlags(), "--config-file")
	require.NotContains(t, OwnFlags(), "--advertise-client-urls", "it is in the first line of the list")
	require.Zero(t, testing.AllocsPerRun(1, func() { isEtcdFlag("name") }), "every command asks this for each flag")
}
