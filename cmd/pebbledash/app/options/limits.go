package options

import (
	"fmt"
	"math"

	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/storage/headroom"
	"github.com/pebbledash/pebbledash/storage/route"
)

// maxInflight is the largest allowed value of a limit on concurrent requests.
const maxInflight = 1 << 20

// LimitOptions limit the number of concurrent requests.
type LimitOptions struct {
	MaxRequestsInflight         int
	MaxMutatingRequestsInflight int
	ResourceMaxInflight         string
	WritePacing                 bool
	DiskLimits                  string
	WALDiskLimits               string
}

func newLimitOptions() *LimitOptions {
	return &LimitOptions{
		MaxRequestsInflight:         admission.DefaultMaxInflight,
		MaxMutatingRequestsInflight: admission.DefaultMaxMutatingInflight,
		WritePacing:                 true,
	}
}

// AddFlags adds the flags for request limits to fs.
func (o *LimitOptions) AddFlags(fs *pflag.FlagSet) {
	fs.IntVar(&o.MaxRequestsInflight, "max-requests-inflight", o.MaxRequestsInflight,
		"Maximum number of concurrent reads (0 for no limit). Half of this limit is for list requests, and a large "+
			"list counts as several reads. Requests over the limit wait in fair queues.")
	fs.IntVar(&o.MaxMutatingRequestsInflight, "max-mutating-requests-inflight", o.MaxMutatingRequestsInflight,
		"Maximum number of concurrent writes of several keys, or of a resource with a long backlog (0 for no limit). "+
			"Giving the flag, even with its default value, does more: it also limits all writes that run at a time in each raft group. "+
			"Further writes wait in fair queues.")
	fs.BoolVar(&o.WritePacing, "write-pacing", o.WritePacing,
		"Hold back the writes of a resource that overloads the disks, the links or the processors, so that other resources stay quick.")
	fs.StringVar(&o.DiskLimits, "disk-limits", o.DiskLimits,
		"Limits of the disk of --data-dir, as its provider states them: 125MB/s,3000iops, or one of the two. "+
			"The member keeps the disk just below that, and finds a limit that is not given. With \"none\" it fills the disk.")
	fs.StringVar(&o.WALDiskLimits, "wal-disk-limits", o.WALDiskLimits, "Like --disk-limits, for the disk of --wal-dir.")
	fs.StringVar(&o.ResourceMaxInflight, "resource-max-inflight", o.ResourceMaxInflight,
		"Additional limits on concurrent requests per resource, as a comma-separated list of resource#n. "+
			"Example: events#50,widgets.example.com#10.")
}

// Validate returns an error for each problem with the options.
func (o *LimitOptions) Validate() []error {
	errs := checkRange("max-requests-inflight", o.MaxRequestsInflight, 0, maxInflight)
	errs = append(errs, checkRange("max-mutating-requests-inflight", o.MaxMutatingRequestsInflight, 0, maxInflight)...)
	if _, err := o.resources(); err != nil {
		errs = append(errs, fmt.Errorf("--resource-max-inflight: %w", err))
	}
	errs = append(errs, o.checkDiskLimits("disk-limits", o.DiskLimits)...)
	return append(errs, o.checkDiskLimits("wal-disk-limits", o.WALDiskLimits)...)
}

func (o *LimitOptions) checkDiskLimits(flag, text string) []error {
	limits, err := headroom.ParseLimits(text)
	if err != nil {
		return []error{fmt.Errorf("--%s: %w", flag, err)}
	}
	if !o.WritePacing && limits.BytesPerSecond+limits.OperationsPerSecond > 0 {
		return []error{fmt.Errorf("--%s needs --write-pacing; remove one of the two flags", flag)}
	}
	return nil
}

func (o *LimitOptions) resources() (route.ResourceSettings, error) {
	return admission.ParseResourceLimits(o.ResourceMaxInflight)
}

func (o *LimitOptions) applyTo(c *CompletedConfig) {
	_, warnings, _ := route.ParseResourceSettingsWithWarnings(o.ResourceMaxInflight, 1, math.MaxInt)
	c.warnOf("resource-max-inflight", warnings)
	c.MaxRequestsInflight = o.MaxRequestsInflight
	c.MaxMutatingRequestsInflight = o.MaxMutatingRequestsInflight
	c.NoWritePacing = !o.WritePacing
	c.DiskLimits, _ = headroom.ParseLimits(o.DiskLimits)
	c.WALDiskLimits, _ = headroom.ParseLimits(o.WALDiskLimits)
	c.ResourceMaxInflight, _ = o.resources() // Validate has rejected invalid values.
}
