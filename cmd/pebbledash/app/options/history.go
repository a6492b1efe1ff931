package options

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/pkg/flagtext"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// HistoryOptions configure the history, which keeps old versions after a compaction has removed them from the store.
type HistoryOptions struct {
	Enabled   bool
	Retention string
	MaxBytes  string

	// flags is the argument of AddFlags, or nil.
	flags *pflag.FlagSet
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
	o.flags = fs
	fs.BoolVar(&o.Enabled, "history", o.Enabled,
		"Keep versions of keys after compactions, for \"pebbledash history\". With --history=false the member deletes its existing history.")
	fs.StringVar(&o.Retention, "history-retention", o.Retention,
		"How long to keep a version after it is replaced. Accepts per-resource overrides, as in "+
			"24h,secrets#0,widgets.example.com#7d. A value of 0 keeps no old versions, and is the default for "+strings.Join(route.EphemeralResources(), ", ")+". "+
			"If the flag is not set, an existing history keeps its retention.")
	fs.StringVar(&o.MaxBytes, "history-max-bytes", o.MaxBytes,
		"Maximum size of the history on disk. Add resource#size to give a resource its own limit. Example: "+
			"1Gi,pods#256Mi. The oldest versions are deleted first. If the flag is not set, an existing history keeps its limits.")
}

// Validate returns an error for each problem with the history flags.
func (o *HistoryOptions) Validate() []error {
	_, _, errs := o.config()
	return errs
}

// perResource parses a list such as "24h,secrets#0", and returns its values by path. The value without a resource has
// the empty path.
func perResource[V comparable](text string, parse func(string) (V, error)) (_ map[string]V, warnings []string, _ error) {
	items, err := flagtext.ParseItems(text)
	if err != nil {
		return nil, nil, err
	}
	values := map[string]V{}
	var named []route.Assignment[V]
	for _, item := range items {
		value, err := parse(item.Value)
		switch {
		case err != nil:
			return nil, nil, fmt.Errorf("%q: %w", item.Text, err)
		case item.Name == "":
			values[""] = value
		case strings.EqualFold(item.Name, history.Other):
			values[history.Other] = value
		default:
			named = append(named, route.Assignment[V]{Text: item.Text, Resource: item.Name, Value: value})
		}
	}
	named, warnings, err = route.ResolveAll(named)
	for _, a := range named {
		values[a.Path] = a.Value
	}
	return values, warnings, err
}

func parseRetention(text string) (time.Duration, error) {
	d, err := flagtext.ParseDuration(text)
	if err == nil && d != 0 && (d < minHistoryRetention || d > maxHistoryRetention) {
		return 0, errors.New("the retention must be 0, or between a minute and ten years")
	}
	return d, err
}

func parseHistoryBytes(text string) (int64, error) {
	n, err := bytesize.Parse(text)
	if err == nil && n != 0 && n < minHistoryBytes {
		return 0, fmt.Errorf("the history's size limit must be 0 or at least %d bytes", minHistoryBytes)
	}
	return n, err
}

// config also returns the warnings of each flag, by the flag's name.
func (o *HistoryOptions) config() (_ *member.HistoryConfig, warnings map[string][]string, errs []error) {
	retentions, retentionWarnings, err := perResource(o.Retention, parseRetention)
	if err != nil {
		errs = append(errs, fmt.Errorf("--history-retention: %w", err))
	}
	sizes, sizeWarnings, err := perResource(o.MaxBytes, parseHistoryBytes)
	if err != nil {
		errs = append(errs, fmt.Errorf("--history-max-bytes: %w", err))
	}
	sizeWarnings = append(sizeWarnings, flagtext.WarningsOfSizes(o.MaxBytes)...)
	limitsOf := func(path string, limits history.Limits) history.Limits {
		if d, ok := retentions[path]; ok {
			limits.Retention = d
		} else if slices.Contains(route.EphemeralResources(), path) {
			limits.Retention = 0 // Events and leases have no history unless --history-retention names them.
		}
		if n, ok := sizes[path]; ok {
			limits.MaxBytes = n
		}
		return limits
	}
	c := &member.HistoryConfig{
		Limits:    limitsOf("", history.Limits{Retention: 24 * time.Hour, MaxBytes: defaultHistoryBytes}),
		Resources: map[string]history.Limits{},
	}
	for _, path := range slices.Concat(route.EphemeralResources(), slices.Collect(maps.Keys(retentions)), slices.Collect(maps.Keys(sizes))) {
		if path != "" {
			c.Resources[path] = limitsOf(path, c.Limits)
		}
	}
	return c, map[string][]string{"history-retention": retentionWarnings, "history-max-bytes": sizeWarnings}, errs
}

func (o *HistoryOptions) applyTo(c *CompletedConfig) {
	if o.Enabled {
		config, warnings, _ := o.config() // Validate has rejected invalid values.
		isSet := func(flag string) bool { return o.flags != nil && o.flags.Changed(flag) }
		config.InheritsRetention = o.Retention == defaultHistoryRetention && !isSet("history-retention")
		config.InheritsMaxBytes = o.MaxBytes == strconv.Itoa(defaultHistoryBytes) && !isSet("history-max-bytes")
		c.History = config
		for _, flag := range slices.Sorted(maps.Keys(warnings)) {
			c.warnOf(flag, warnings[flag])
		}
		for _, path := range slices.Sorted(maps.Keys(c.History.Resources)) {
			if total := c.History.MaxBytes; total > 0 && c.History.Resources[path].MaxBytes > total {
				c.Warnings = append(c.Warnings, fmt.Sprintf("--history-max-bytes: the limit for %s exceeds the total "+
					"limit; at most %d bytes are kept", route.KubectlName(path), total))
			}
		}
	}
}

// FreezeHistory makes the member keep its history as it is, with the limits that it was kept with. It warns of flags that state
// others.
func (c *CompletedConfig) FreezeHistory(logger *slog.Logger) {
	if h := c.History; h == nil || !h.InheritsRetention || !h.InheritsMaxBytes {
		logger.Warn("an earlier copy keeps its whole history; --history, --history-retention and --history-max-bytes apply after its promotion")
	}
	frozen, _, _ := newHistoryOptions().config() // The defaults are valid.
	frozen.InheritsRetention = true
	frozen.InheritsMaxBytes = true
	frozen.IsFrozen = true
	c.History = frozen
}
