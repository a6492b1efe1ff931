package backup

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"
)

// Policy holds the values of the --keep flags. A follower records its policy in each manifest, so that a later start
// without a flag deletes nothing that the flag has kept. Its JSON is part of the file format.
type Policy struct {
	Retention Retention `json:"retention"`
	// OtherLines is [PruneOptions.OtherLines].
	OtherLines time.Duration `json:"other_lines"`
}

// Unstated is the value of a field of a [Policy] whose flag is absent. [Repository.Complete] replaces it.
const Unstated = -1

// DefaultPolicy returns the policy of a follower that has never had a --keep flag.
func DefaultPolicy() Policy {
	return Policy{Retention{Within: 24 * time.Hour, Hourly: 48, Daily: 7, Weekly: 4}, DefaultOtherLines}
}

// maxRoutineRemovals is the most backups that a follower's prune removes after one more backup, even if the prune before
// it was interrupted.
const maxRoutineRemovals = 4

var errUnknownPolicy = errors.New("nothing was removed: the repository has more backups than the default retention keeps, " +
	"and does not record which flags kept them; set a --keep flag, such as --keep-daily=7")

// Complete replaces the [Unstated] fields of a policy for the given line. Each takes the recorded value or the default,
// whichever keeps more.
func (r *Repository) Complete(ctx context.Context, p Policy, line string) (Policy, error) {
	defaults := DefaultPolicy()
	if p.fill(defaults) == p {
		return p, nil
	}
	c, err := r.Catalog(ctx)
	if err != nil {
		return p, err
	}
	recorded := c.recordedPolicy(line)
	if recorded == nil {
		// An older release or "backup create" may have filled the repository.
		if p.Retention == (Retention{Unstated, Unstated, Unstated, Unstated, Unstated}) && c.exceeds(defaults, line) {
			return p, errUnknownPolicy
		}
		return p.fill(defaults), nil
	}
	if same := p.fill(*recorded); same.Retention == (Retention{}) {
		return same, nil // This rule keeps everything.
	}
	rule := recorded.Retention
	return p.fill(Policy{Retention{
		Last: rule.Last, Within: max(rule.Within, defaults.Retention.Within), Hourly: max(rule.Hourly, defaults.Retention.Hourly),
		Daily: max(rule.Daily, defaults.Retention.Daily), Weekly: max(rule.Weekly, defaults.Retention.Weekly),
	}, max(recorded.OtherLines, defaults.OtherLines)}), nil
}

// fill returns p with the other policy's values in place of the [Unstated] ones.
func (p Policy) fill(other Policy) Policy {
	rule := p.Retention
	return Policy{Retention{
		Last: statedOr(rule.Last, other.Retention.Last), Within: statedOr(rule.Within, other.Retention.Within),
		Hourly: statedOr(rule.Hourly, other.Retention.Hourly), Daily: statedOr(rule.Daily, other.Retention.Daily),
		Weekly: statedOr(rule.Weekly, other.Retention.Weekly),
	}, statedOr(p.OtherLines, other.OtherLines)}
}

func statedOr[T int | time.Duration](value, other T) T {
	if value == Unstated {
		return other
	}
	return value
}

// recordedPolicy returns the newest policy of a line, or else the newest of any line, or nil.
func (c *Catalog) recordedPolicy(line string) (newest *Policy) {
	for _, m := range slices.Backward(c.Backups) {
		if m.Policy != nil && m.Line == line {
			return m.Policy
		}
		newest = cmp.Or(newest, m.Policy)
	}
	return newest
}

// exceeds reports whether a line has clearly been kept by a more generous policy than p.
func (c *Catalog) exceeds(p Policy, line string) bool {
	return slices.ContainsFunc(c.successions(p.OtherLines, p.OtherLines), func(s *Catalog) bool {
		return s.line(line) != nil && len(s.Backups)-len(p.Retention.keeps(s)) > maxRoutineRemovals
	})
}
