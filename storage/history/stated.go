package history

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/route"
)

// A limit holds until another one is stated. So a flag that is missing at one start deletes nothing.

// storedLimits holds the settings that decide what the history keeps.
type storedLimits struct {
	Limits    Limits            `json:"limits"`
	Resources map[string]Limits `json:"resources,omitempty"`
	// Prefix tells which keys belong to the resources.
	Prefix route.Prefix `json:"prefix"`
}

func (s storedLimits) of(resource string) Limits {
	if l, ok := s.Resources[resource]; ok {
		return l
	}
	return s.Limits
}

// StoredPrefix returns the --etcd-prefix with which the history in dir was last opened, or "" if it is unknown.
func StoredPrefix(dir string) route.Prefix {
	cfg := Config{Dir: dir, FS: engine.OSFS()}
	var stored storedLimits
	_ = cfg.readNote(limitsName, &stored) // Inherit reports an error.
	return stored.Prefix
}

// Inherit replaces the limits that c merely has by default with those that the history was last opened with. See
// Config.InheritsRetention.
func (c *Config) Inherit() {
	c.setDefaults()
	if !c.InheritsRetention && !c.InheritsMaxBytes {
		return
	}
	own := storedLimits{Limits: c.Limits, Resources: c.Resources}
	var stored storedLimits
	if err := c.readNote(limitsName, &stored); err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			c.hasUnknownLimits = true
			c.Logger.Error("cannot read the history's last limits; set --history-retention and --history-max-bytes", "error", err)
		}
		stored = c.limitsThatFit()
	}
	merged := func(resource string) Limits {
		l := own.of(resource)
		if c.InheritsRetention {
			l.Retention = stored.of(resource).Retention
		}
		if c.InheritsMaxBytes {
			l.MaxBytes = stored.of(resource).MaxBytes
		}
		return l
	}
	c.Limits = merged("")
	c.Resources = map[string]Limits{}
	for _, name := range slices.Concat(slices.Collect(maps.Keys(own.Resources)), slices.Collect(maps.Keys(stored.Resources))) {
		if _, isOwn := own.Resources[name]; isOwn || merged(name) != c.Limits {
			c.Resources[name] = merged(name)
		}
	}
	if c.Limits != own.Limits || !maps.Equal(c.Resources, own.Resources) {
		c.Logger.Info("the history keeps its last limits, because --history-retention or --history-max-bytes is not set",
			"retention", c.Limits.Retention, "max_bytes", c.Limits.MaxBytes, "resources", c.Resources)
	}
}

const (
	// unlimitedRetention is the longest retention that a flag can state.
	unlimitedRetention = 10 * 365 * 24 * time.Hour
	// expiryLag is more than the time by which the oldest slot of a trimmed history can precede its retention.
	expiryLag = 3 * slotSpan
)

// limitsThatFit is for a history whose limits are not recorded. It returns c's limits, but raises those that the history's
// contents prove to have been higher.
func (c *Config) limitsThatFit() storedLimits {
	fit := storedLimits{Limits: c.Limits, Resources: map[string]Limits{}}
	maps.Copy(fit.Resources, c.Resources)
	var oldest map[string]time.Time
	var newest time.Time
	var err error
	if has, _ := engine.HasDataFiles(c.FS, c.Dir); has { // If the directory is unreadable, Open fails.
		oldest, newest, err = c.readAges()
	}
	if err != nil {
		c.hasUnknownLimits = true
		c.Logger.Warn("cannot tell the history's earlier retention; keeping all versions until the next start", "error", err)
		fit.Limits.Retention = unlimitedRetention
	}
	for name, begin := range oldest {
		if l := fit.of(name); c.InheritsRetention && (!l.keeps() || newest.Sub(begin) > l.Retention+expiryLag) {
			l.Retention = unlimitedRetention
			fit.Resources[name] = l
			c.Logger.Warn("the history was kept with a longer retention; this resource's versions stay until you set --history-retention",
				"resource", route.KubectlName(name), "oldest", begin)
		}
	}
	used := max(engine.DataBytes(c.FS, c.Dir), AuditShare*engine.DataBytes(c.FS, c.FS.PathJoin(c.Dir, AuditName)))
	if c.InheritsMaxBytes && used > c.Limits.MaxBytes {
		fit.Limits.MaxBytes = used + used/4
		for name, l := range fit.Resources {
			fit.Resources[name] = Limits{Retention: l.Retention, MaxBytes: fit.Limits.MaxBytes}
		}
		c.Logger.Warn("the history was kept with a larger size limit; set --history-max-bytes", "max_bytes", fit.Limits.MaxBytes)
	}
	return fit
}

// readAges returns the beginning of each resource's oldest slot, and of the newest slot of all.
func (c *Config) readAges() (map[string]time.Time, time.Time, error) {
	st, err := OpenReadOnly(*c)
	if err != nil {
		return nil, time.Time{}, err
	}
	oldest := map[string]time.Time{}
	var newest time.Time
	err = st.UsageOverTime(context.Background(), func(begin time.Time, resource string, _ Usage) {
		name := cmp.Or(resource, Other)
		oldest[name] = cmp.Or(oldest[name], begin) // The slots arrive in order.
		newest = begin
	})
	if err := errors.Join(err, st.Close()); err != nil {
		return nil, time.Time{}, err
	}
	return oldest, newest, nil
}

// saveLimits records the limits for [Config.Inherit].
func (st *Store) saveLimits() {
	now := storedLimits{Limits: st.cfg.Limits, Resources: st.cfg.Resources, Prefix: st.classes.planes.Configured()}
	var before storedLimits
	if st.cfg.hasUnknownLimits || (st.cfg.readNote(limitsName, &before) == nil && reflect.DeepEqual(before, now)) {
		return
	}
	if err := st.cfg.writeNote(limitsName, now); err != nil {
		st.cfg.Logger.Warn("cannot record the history's limits; set the same flags at the next start", "error", err)
	}
}
