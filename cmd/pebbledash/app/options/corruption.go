package options

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"
)

// The feature gates of etcd that have an effect in Pebbledash.
const (
	initialCorruptCheck = "InitialCorruptCheck"
	compactHashCheck    = "CompactHashCheck"
	setMemberLocalAddr  = "SetMemberLocalAddr"
)

// gates maps each of etcd's feature gates to the reason why Pebbledash ignores it. Supported gates map to "".
var gates = map[string]string{
	initialCorruptCheck:            "",
	compactHashCheck:               "",
	setMemberLocalAddr:             "",
	"AllAlpha":                     "it enables no features in Pebbledash",
	"AllBeta":                      "it enables no features in Pebbledash",
	"FastLeaseKeepAlive":           "lease renewals never wait for the raft log to be applied",
	"LeaseCheckpoint":              "the remaining time of leases is always recorded",
	"LeaseCheckpointPersist":       "the remaining time of leases is always recorded",
	"PriorityRequest":              "requests wait in fair queues instead (see --max-requests-inflight)",
	"StopGRPCServiceOnDefrag":      "there is nothing to defragment",
	"TxnModeWriteWithSharedBuffer": whyBolt,
}

// CheckOptions configure the checks and the repair of the members' data.
type CheckOptions struct {
	Gates             string
	CorruptCheckTime  time.Duration
	CompactHashTime   time.Duration
	AutoRepair        bool
	FileCheckInterval time.Duration
}

func newCheckOptions() *CheckOptions {
	return &CheckOptions{CompactHashTime: time.Minute, AutoRepair: true, FileCheckInterval: 12 * time.Hour}
}

// AddFlags adds the flags for feature gates and corruption checks to fs.
func (o *CheckOptions) AddFlags(fs *pflag.FlagSet) {
	fs.Var((*gatesValue)(&o.Gates), "feature-gates",
		"Feature gates of etcd, as comma-separated name=true or name=false pairs. InitialCorruptCheck: a member "+
			"compares its data with the other members before it serves requests. CompactHashCheck: the leader "+
			"compares all members' data after compactions. SetMemberLocalAddr: connections to other members use the "+
			"first non-loopback IP address in --initial-advertise-peer-urls as their source address.")
	fs.DurationVar(&o.CorruptCheckTime, "corrupt-check-time", o.CorruptCheckTime,
		"How often the leader compares the data of all members; 0 disables the check. Each check reads all keys. A "+
			"mismatch raises the CORRUPT alarm.")
	fs.DurationVar(&o.CompactHashTime, "compact-hash-check-time", o.CompactHashTime,
		"How often the leader checks for a new compaction if CompactHashCheck is enabled.")
	fs.BoolVar(&o.AutoRepair, "auto-repair", o.AutoRepair,
		"If this member's data is damaged, emptied or rolled back, copy it from the other members. The member gets a new "+
			"ID. If false, such a member stops.")
	fs.DurationVar(&o.FileCheckInterval, "file-check-interval", o.FileCheckInterval,
		"How often this member slowly reads all its files to find damage; 0 disables the check.")
}

// gatesValue implements pflag.Value for --feature-gates. As in etcd, the values accumulate if the flag is repeated.
type gatesValue string

func (v *gatesValue) String() string { return string(*v) }
func (v *gatesValue) Type() string   { return "string" }

func (v *gatesValue) Set(s string) error {
	*v = gatesValue(strings.TrimPrefix(string(*v)+","+s, ","))
	return nil
}

// features parses --feature-gates.
func (o *CheckOptions) features() (map[string]bool, error) {
	on := map[string]bool{}
	for part := range strings.SplitSeq(o.Gates, ",") {
		if strings.TrimSpace(part) == "" {
			continue
		}
		name, value, _ := strings.Cut(strings.TrimSpace(part), "=")
		name = strings.TrimSpace(name)
		set, err := strconv.ParseBool(strings.TrimSpace(value))
		if err != nil {
			return nil, fmt.Errorf("--feature-gates: %q is not of the form name=true or name=false", part)
		}
		if _, known := gates[name]; !known {
			return nil, fmt.Errorf("--feature-gates: unknown feature gate %q; the known gates are %s",
				name, strings.Join(slices.Sorted(maps.Keys(gates)), ", "))
		}
		on[name] = set
	}
	return on, nil
}

// Validate returns an error for each problem with the options.
func (o *CheckOptions) Validate() []error {
	var errs []error
	if _, err := o.features(); err != nil {
		errs = append(errs, err)
	}
	if o.CorruptCheckTime < 0 {
		errs = append(errs, fmt.Errorf("--corrupt-check-time must not be negative, but is %v", o.CorruptCheckTime))
	}
	if o.FileCheckInterval < 0 {
		errs = append(errs, fmt.Errorf("--file-check-interval must not be negative, but is %v", o.FileCheckInterval))
	}
	if o.CompactHashTime <= 0 {
		errs = append(errs, fmt.Errorf("--compact-hash-check-time must be more than 0, not %v", o.CompactHashTime))
	}
	return errs
}

func (o *CheckOptions) applyTo(c *CompletedConfig) {
	on, _ := o.features() // Validate has rejected invalid values.
	c.InitialCorruptCheck = on[initialCorruptCheck]
	c.AutoRepair = o.AutoRepair
	c.FileCheckInterval = o.FileCheckInterval
	c.CorruptCheckTime = o.CorruptCheckTime
	if on[compactHashCheck] {
		c.CompactHashCheckTime = o.CompactHashTime
	}
	if on[setMemberLocalAddr] {
		c.setPeerLocalAddr()
	}
	for _, name := range slices.Sorted(maps.Keys(on)) {
		if reason := gates[name]; reason != "" {
			c.Warnings = append(c.Warnings, fmt.Sprintf("--feature-gates=%s=%v has no effect: %s", name, on[name], reason))
		}
	}
}

// setPeerLocalAddr chooses the source address for connections to other members, as etcd does.
// REQUIRES: AdvertisePeerURLs is set.
func (c *CompletedConfig) setPeerLocalAddr() {
	for _, u := range c.AdvertisePeerURLs {
		if addr, err := netip.ParseAddr(u.Hostname()); err == nil && !addr.IsLoopback() && !addr.IsUnspecified() {
			c.PeerLocalAddr = addr
			return
		}
	}
	c.Warnings = append(c.Warnings, "--feature-gates=SetMemberLocalAddr=true has no effect: "+
		"--initial-advertise-peer-urls must contain an IP address other than a loopback address, 0.0.0.0 or [::]")
}
