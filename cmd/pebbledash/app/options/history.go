package options

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// HistoryOptions configure the history, which keeps old versions after a compaction has removed them from the store.
type HistoryOptions struct {
	Enabled   bool
	Retention string
	MaxBytes  string
}

const (
	defaultHistoryRetention = "24h"
	defaultHistoryBytes     = 1 << 30

	minHistoryRetention = time.Minute
	maxHistoryRetention = 10 * 365 * 24 * time.Hour
	minHistoryBytes     = 1 << 20
)

func newHistoryOptions() *HistoryOptions {
	return &HistoryOptions{Enabled: true, Retention: defaultHistoryRetention, MaxBytes: strconv.Itoa(defaultHistoryBytes)}
}

// AddFlags adds the history flags to fs.
func (o *HistoryOptions) AddFlags(fs *pflag.FlagSet) {
	fs.BoolVar(&o.Enabled, "history", o.Enabled,
		"Keep versions of keys after compactions, for \"pebbledash history\". With --history=false the member deletes its existing history.")
	fs.StringVar(&o.Retention, "history-retention", o.Retention,
		"How long to keep a version after it is replaced. Accepts per-resource overrides, as in "+
			"24h,secrets#0,example.com/widgets#72h. A value of 0 keeps no old versions, and is the default for "+strings.Join(route.EphemeralResources(), ", ")+".")
	fs.StringVar(&o.MaxBytes, "history-max-bytes", o.MaxBytes,
		"Maximum size of the history on disk. Add resource#size to give a resource its own limit. Example: "+
			"1Gi,pods#256Mi. The oldest versions are deleted first.")
}

// Validate returns an error for each problem with the history flags.
func (o *HistoryOptions) Validate() []error {
	_, errs := o.config()
	return errs
}

// perResource calls fn for each item of a list such as "24h,secrets#0". In this example, the calls are fn("", "24h")
// and fn("secrets", "0").
func perResource(text string, fn func(path, value string) error) error {
	seen := map[string]string{}
	for s := range strings.SplitSeq(text, ",") {
		s = strings.TrimSpace(s)
		resource, value, named := strings.Cut(s, "#")
		path := ""
		if !named {
			value = s
		} else {
			var err error
			if path, err = route.PathOf(resource); err != nil {
				return err
			}
		}
		if before, ok := seen[path]; ok {
			return fmt.Errorf("both %s and %s apply to the same resources; remove one of them", before, s)
		}
		seen[path] = s
		if err := fn(path, value); err != nil {
			return fmt.Errorf("%q: %w", s, err)
		}
	}
	return nil
}

func (o *HistoryOptions) config() (*member.HistoryConfig, []error) {
	c := &member.HistoryConfig{
		Limits:    history.Limits{Retention: 24 * time.Hour, MaxBytes: defaultHistoryBytes},
		Resources: map[string]history.Limits{},
	}
	// Ephemeral resources, such as events and leases, have no history unless --history-retention names them.
	retentions, sizes := map[string]time.Duration{}, map[string]int64{}
	for _, name := range route.EphemeralResources() {
		retentions[name] = 0
	}
	var errs []error
	err := perResource(o.Retention, func(path, value string) error {
		d, err := time.ParseDuration(value)
		if err != nil || d != 0 && (d < minHistoryRetention || d > maxHistoryRetention) {
			return fmt.Errorf("the retention must be 0 or a duration between %v and %v, such as 24h or 90m", minHistoryRetention, maxHistoryRetention)
		}
		if path == "" {
			c.Retention = d
		} else {
			retentions[path] = d
		}
		return nil
	})
	if err != nil {
		errs = append(errs, fmt.Errorf("--history-retention: %w", err))
	}
	err = perResource(o.MaxBytes, func(path, value string) error {
		n, err := bytesize.Parse(value)
		if err != nil {
			return err
		}
		if n != 0 && n < minHistoryBytes {
			return fmt.Errorf("the history's size limit must be 0 or at least %d bytes", minHistoryBytes)
		}
		if path == "" {
			c.MaxBytes = n
		} else {
			sizes[path] = n
		}
		return nil
	})
	if err != nil {
		errs = append(errs, fmt.Errorf("--history-max-bytes: %w", err))
	}
	for path, d := range retentions {
		c.Resources[path] = history.Limits{Retention: d, MaxBytes: c.MaxBytes}
	}
	for path, n := range sizes {
		d, ok := retentions[path]
		if !ok {
			d = c.Retention
		}
		c.Resources[path] = history.Limits{Retention: d, MaxBytes: n}
	}
	return c, errs
}

func (o *HistoryOptions) applyTo(c *CompletedConfig) {
	if o.Enabled {
		c.History, _ = o.config() // Validate has rejected invalid values.
		c.warnOfAliases("history-retention", o.Retention)
		c.warnOfAliases("history-max-bytes", o.MaxBytes)
		for _, path := range slices.Sorted(maps.Keys(c.History.Resources)) {
			if total := c.History.MaxBytes; total > 0 && c.History.Resources[path].MaxBytes > total {
				c.Warnings = append(c.Warnings, fmt.Sprintf("--history-max-bytes: the limit for %s exceeds the total "+
					"limit; at most %d bytes are kept", path, total))
			}
		}
	}
}
