package options

import (
	"fmt"

	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/storage/route"
)

// WatchCacheOptions configure the watch cache, which keeps the events and objects of resources in memory.
type WatchCacheOptions struct {
	Enabled     bool
	DefaultSize int
	Sizes       string
	MaxMiB      int
}

const (
	defaultWatchCacheSize = 10_000
	maxWatchCacheSize     = 1 << 24
	maxWatchCacheMiB      = 1 << 24
)

func newWatchCacheOptions() *WatchCacheOptions {
	return &WatchCacheOptions{Enabled: true, DefaultSize: defaultWatchCacheSize, MaxMiB: 256}
}

// AddFlags registers the flags for these options with fs.
func (o *WatchCacheOptions) AddFlags(fs *pflag.FlagSet) {
	fs.BoolVar(&o.Enabled, "watch-cache", o.Enabled,
		"Cache each resource's recent events and listed objects in memory. If false, they are read from disk.")
	fs.IntVar(&o.DefaultSize, "default-watch-cache-size", o.DefaultSize,
		"Number of recent events to keep for each resource that --watch-cache-sizes does not name; 0 for none. "+
			"Without the flag, a small store keeps fewer.")
	fs.StringVar(&o.Sizes, "watch-cache-sizes", o.Sizes,
		"Number of recent events to keep for individual resources (0 for none). A comma-separated list of resource#n, "+
			"such as pods#5000,deployments.apps#100. Only --watch-cache-max-mib can lower these numbers.")
	fs.IntVar(&o.MaxMiB, "watch-cache-max-mib", o.MaxMiB,
		"Maximum memory for the events and objects of all resources, in MiB. The least recently read objects are dropped first. Previous values take up to half as much again. Without the flag, it follows the memory like --block-cache-mib.")
}

// Validate checks these options, and returns an error for each problem that it finds.
func (o *WatchCacheOptions) Validate() []error {
	errs := checkRange("default-watch-cache-size", o.DefaultSize, 0, maxWatchCacheSize)
	if o.MaxMiB < 1 || o.MaxMiB > maxWatchCacheMiB {
		errs = append(errs, fmt.Errorf("--watch-cache-max-mib must be between 1 and %d, not %d; to disable the cache, set --watch-cache=false",
			maxWatchCacheMiB, o.MaxMiB))
	}
	if _, _, err := o.sizes(); err != nil {
		errs = append(errs, fmt.Errorf("--watch-cache-sizes: %w", err))
	}
	return errs
}

func (o *WatchCacheOptions) sizes() (_ route.ResourceSettings, warnings []string, _ error) {
	return route.ParseResourceSettingsWithWarnings(o.Sizes, 0, maxWatchCacheSize)
}

func (o *WatchCacheOptions) applyTo(c *CompletedConfig) {
	c.WatchCache = o.Enabled
	c.WatchCacheSize = o.DefaultSize
	sizes, warnings, _ := o.sizes() // Validate has rejected invalid values.
	c.WatchCacheSizes = sizes
	c.warnOf("watch-cache-sizes", warnings)
	c.WatchCacheBytes = int64(o.MaxMiB) << 20
}
