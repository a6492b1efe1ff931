package migrate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
)

var errOldDestination = errors.New("the destination's release cannot take single resources; upgrade all its members")

// ofOverride returns the configuration that copies a resource from the cluster of its override.
func (cfg Config) ofOverride(r Resource) Config {
	cfg.From.URLs = r.URLs
	cfg.Resources = []Resource{r}
	cfg.OnlyResources = true
	return cfg
}

// checkNamesOverrides returns an error unless cfg has all overrides that earlier commands have named.
func (cfg Config) checkNamesOverrides(earlier []string) error {
	for _, prefix := range earlier {
		if !slices.Contains(cfg.resourcePrefixes(), prefix) {
			return fmt.Errorf("the migration takes %s from another cluster; repeat its --from-overrides and --etcd-prefix; "+
				"if that was a mistake, give this override the URLs of --from", prefix)
		}
	}
	return nil
}

// checkOverrides returns an error if the overrides could not be merged in. st is the destination's status.
func (m *migration) checkOverrides(ctx context.Context, st *migrationpb.StatusResponse) error {
	if st.On && st.Source.GetClusterId() == m.source.ClusterId {
		if err := m.cfg.checkNamesOverrides(st.Source.GetOverrides()); err != nil {
			return err
		}
	}
	if len(m.cfg.Resources) == 0 || m.cfg.session.hasCheckedOverrides {
		return nil
	}
	login, err := m.src.authVersion(ctx)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	for _, r := range m.cfg.Resources {
		err := trySourceMembers(ctx, m.cfg.ofOverride(r), func(ctx context.Context, holder *migration) error {
			if err := holder.checkSourceURLs(ctx); err != nil {
				return err
			}
			return m.checkResource(ctx, holder, r, login.isEnabled)
		})
		if err != nil {
			// NB: the error is not wrapped. A refusal by this cluster must not look like one by the main cluster.
			return fmt.Errorf("the override %s#%s: %s", r.Name, strings.Join(r.URLs, ";"), plainText(err))
		}
	}
	m.cfg.session.hasCheckedOverrides = true
	return nil
}

// resumeMerge takes the place of finishRunning if an earlier command has finished the main cluster.
func resumeMerge(ctx context.Context, cfg Config, st *migrationpb.StatusResponse) (FinishResult, error) {
	done := FinishResult{Revision: st.FinishedRevision}
	if err := cfg.checkNamesOverrides(st.Source.Overrides); err != nil {
		return done, err
	}
	if len(cfg.Resources) > len(st.Source.Overrides) {
		return done, fmt.Errorf("%w without one of these overrides; move that resource with --resources", ErrFinished)
	}
	return done, checkFinished(ctx, cfg, done.Revision, func(_ context.Context, m *migration) error {
		if m.source.ClusterId != st.Source.ClusterId {
			return fmt.Errorf("it was from %s, and %s is another cluster", st.Source.Name, m.url)
		}
		return nil
	})
}

// mergeOverrides replaces the main cluster's keys of each resource by those of its override, and adds the results to done.
//
// REQUIRES: the main cluster's migration has finished at done.Revision.
func mergeOverrides(ctx context.Context, cfg Config, done *FinishResult) error {
	cfg.mergedAt = done.Revision
	var lost int64
	for _, r := range cfg.Resources {
		one, err := finishResources(ctx, cfg.ofOverride(r))
		if err != nil {
			return fmt.Errorf("the main cluster is copied, but %s is not; run this command again before kube-apiserver uses the destination: %w",
				r.Prefix, err)
		}
		done.Resources = append(done.Resources, one.Resources...)
		lost += one.LostRevisions
	}
	// A client may have written to the main cluster meanwhile.
	return checkFinished(ctx, cfg, done.Revision, func(ctx context.Context, m *migration) error {
		inMain, err := m.countLost(ctx, done.Revision)
		done.LostRevisions = inMain + lost
		return err
	})
}
