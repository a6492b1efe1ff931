package options

import (
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

func TestSizesTakeUnits(t *testing.T) {
	o := New()
	fs := pflag.NewFlagSet("", pflag.ContinueOnError)
	for _, section := range o.Flags().FlagSets {
		fs.AddFlagSet(section)
	}
	require.NoError(t, fs.Parse(strings.Fields(`--history-max-bytes=2Gi,pods#1G --control-plane-quota-bytes=2GiB,/a#1G
		--quota-backend-bytes=8Gi --group-quota-backend-bytes=events=2G,pods=17 --max-request-bytes=1.5Mi --block-cache-mib=1Gi --memtable-mib=0x1e`)))
	completed := o.Complete(fs.Changed)
	require.Empty(t, completed.Validate())
	c := completed.Config()
	require.Equal(t, []int64{2 << 30, 1e9, 2 << 30, 1e9, 8 << 30, 2e9, 17, 3 << 19, 1 << 30, 30 << 20}, []int64{
		c.History.MaxBytes, c.History.Resources["pods"].MaxBytes, c.PlaneQuotas[""], c.PlaneQuotas["/a"], c.QuotaBytes,
		c.GroupQuotaBytes["events"], c.GroupQuotaBytes["pods"], int64(c.MaxRequestBytes), c.CacheBytes, int64(c.MemTableBytes),
	})
	require.ErrorContains(t, fs.Set("quota-backend-bytes", "2Gigs"), "is not a size")
	require.ErrorContains(t, fs.Set("watch-cache-max-mib", "2Ki"), "less than")
	require.Error(t, fs.Set("quota-backend-bytes", "1,5G"))
}
