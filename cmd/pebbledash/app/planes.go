package app

import (
	"cmp"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/flagforms"
	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// adoptStoredRoutes takes --etcd-prefix from the data directory if the flag is not set. "snapshot restore" may have
// chosen that prefix by itself. It also keeps stored routes that take the names in --resource-groups literally.
func adoptStoredRoutes(c *options.CompletedConfig, logger *slog.Logger) (err error) {
	stored := member.StoredRoutes(member.FilesDir(c.DataDir))
	if prefix := member.StoredPrefix(member.FilesDir(c.DataDir)); !c.HasPrefixFlag() && prefix != "" && prefix != c.EtcdPrefix {
		logger.Info("using the data directory's prefix", "prefix", prefix)
		c.EtcdPrefix = prefix
		c.Routes, err = route.Parse(c.ResourceGroups, prefix)
	}
	if err == nil && hasLiteralRoutes(c, stored) {
		logger.Warn("this cluster has stored the singular or short names in --resource-groups as key prefixes, so "+
			"these resources are in the group core", "stored", stored.String(), "intended", c.Routes.String(),
			"remedy", "keep the flag as it is; to get the intended groups, restore a snapshot or migrate into a new cluster")
		c.Routes = stored
	} else if err == nil && hasRoutesOfLastFlag(c, stored) {
		logger.Warn("this cluster was created with only the last of several --resource-groups, and keeps those groups",
			"stored", stored.String(), "intended", c.Routes.String(),
			"remedy", "remove the other flags; to get the intended groups, restore a snapshot or migrate into a new cluster")
		c.Routes = stored
	}
	return err
}

// hasLiteralRoutes reports whether the flags describe a cluster's routes if their names are taken literally.
func hasLiteralRoutes(c *options.CompletedConfig, routes *route.Table) bool {
	hasSamePrefix := !c.HasPrefixFlag() || routes.EtcdPrefix() == c.Routes.EtcdPrefix()
	return hasSamePrefix && routes.IsLiteralFor(c.ResourceGroups)
}

// hasRoutesOfLastFlag reports whether a cluster's routes are those of the last --resource-groups, and not those of all its
// repeats together. Released versions have created such clusters.
func hasRoutesOfLastFlag(c *options.CompletedConfig, routes *route.Table) bool {
	repeats := strings.Split(c.ResourceGroups, flagforms.RepeatSeparator)
	if len(repeats) == 1 || (c.HasPrefixFlag() && routes.EtcdPrefix() != c.Routes.EtcdPrefix()) {
		return false
	}
	last := repeats[len(repeats)-1]
	prefix := cmp.Or(routes.EtcdPrefix(), c.EtcdPrefix)
	ofLast, lastErr := route.Parse(last, prefix)
	ofAll, err := route.Parse(c.ResourceGroups, prefix)
	return lastErr == nil && err == nil && !ofAll.Equal(routes) && (ofLast.Equal(routes) || routes.IsLiteralFor(last))
}

// cachedResources implements watchcache.Resources. The cache needs a fixed mapping, so the function returns the control
// planes as they were at its first call, which comes after the member has searched its state.
type cachedResources func() *route.Planes

func (planes cachedResources) ResourcePath(key []byte) []byte { return planes().ResourcePath(key) }

func (planes cachedResources) ResourceName(path string) string {
	return planes().Of([]byte(path)).ResourceName(path)
}

// ownedPlanes returns the control planes in which the sender of r may write all keys.
func (s *memberServer) ownedPlanes(r *http.Request) []route.Prefix {
	by, err := s.gateway.Caller(r)
	if err != nil {
		return nil
	}
	return slices.DeleteFunc(s.planes.Seen(), func(p route.Prefix) bool { return !by.Owns(p) })
}

func (s *memberServer) reloadQuotas() {
	if err := s.meter.Reload(s.member.Records); err != nil && s.lifetime.Err() == nil {
		s.env.Logger.Error("cannot read the stored quotas of control planes; the earlier quotas stay", "error", err)
	}
}

// planeFindings reports the control planes that the raft groups miss, or whose quota is nearly used up.
func (s *memberServer) planeFindings() (all []checkup.Finding) {
	c := s.env.Config
	var stored, full, exceeded, unknown []route.Prefix
	for _, u := range s.meter.Usage() {
		stored = append(stored, u.Prefix)
		if u.QuotaBytes > 0 && u.Bytes >= u.QuotaBytes/5*4 {
			full = append(full, u.Prefix)
		}
		if u.QuotaBytes > 0 && u.Bytes > u.QuotaBytes {
			exceeded = append(exceeded, u.Prefix)
		}
	}
	seen := s.planes.Seen()
	for _, q := range s.meter.Quotas() {
		if p := route.Prefix(q.Prefix); p != "" && len(seen) > 0 && !slices.Contains(stored, p) {
			unknown = append(unknown, p)
		}
	}
	add := func(planes []route.Prefix, summary, advice string) {
		slices.Sort(planes)
		if len(planes) > 0 {
			all = append(all, checkup.Finding{Level: checkup.Warn, AdminOnly: true, Summary: fmt.Sprintf(summary, route.Summarize(planes)), Advice: advice})
		}
	}
	if missed := c.Routes.Misses(stored); len(missed) > 0 {
		pattern, _ := route.CommonPattern(append(seen, missed...))
		add(missed, "The raft groups miss the keys below %s, because the cluster was created with "+s.planes.Configured().Flag()+".",
			"All these keys are in the group core, so a storm of events can delay node leases. Restore a snapshot or "+
				"migrate into a new cluster with "+cmp.Or(pattern, missed[0]).Flag()+" on all members.")
	}
	actual := s.planes.Actual(stored...)
	if deeper := slices.DeleteFunc(slices.Clone(actual), func(p route.Prefix) bool { return s.planes.Of([]byte(p.Root())) == p }); len(deeper) > 0 {
		pattern, _ := route.CommonPattern(actual)
		add(deeper, "Kubernetes keeps its objects below %s, which is deeper than the members' "+s.planes.Configured().Flag()+".",
			"Nothing that goes by resource applies to them: raft groups, limits of the history such as secrets#0, and the room for leases. "+
				"Restore a snapshot or migrate into a new cluster with "+cmp.Or(pattern, deeper[0]).Flag()+" on all members.")
	}
	add(exceeded, "The quota is below the size of %s, so only deletions and leases are accepted there.",
		"\"pebbledash quota list\" shows each quota and its origin. Check this member's --control-plane-quota-bytes, raise the quota "+
			"with \"pebbledash quota set\", or delete objects.")
	add(full, "The quota of the control plane is over 80%% used for %s.",
		"At 100% that control plane can only delete objects and renew leases. Delete objects, or raise the quota with \"pebbledash quota set\".")
	add(unknown, "A quota is set for %s, but the store has no such control plane.",
		"Check the prefixes in \"pebbledash quota list\". If one is mistyped, its control plane has the default quota.")
	if len(seen) >= route.MaxPlanes {
		add(seen, "The store has too many control planes: %s.", "Further ones have no quota, and are not listed. Move some to another store.")
	}
	return all
}

// planeLogInterval is how often the member looks for new problems of control planes to log.
const planeLogInterval = 5 * time.Second

// logPlaneFindings logs each problem of control planes when it appears, until the member stops.
func (s *memberServer) logPlaneFindings() {
	ticker := s.env.Clock.NewTicker(planeLogInterval)
	defer ticker.Stop()
	for logged := []checkup.Finding(nil); ; {
		select {
		case <-ticker.C():
		case <-s.lifetime.Done():
			return
		}
		all := s.planeFindings()
		for _, f := range all {
			if !slices.ContainsFunc(logged, func(old checkup.Finding) bool { return old.Summary == f.Summary }) {
				s.env.Logger.Warn("a control plane needs attention", "problem", f.Summary, "advice", f.Advice)
			}
		}
		logged = all
	}
}
