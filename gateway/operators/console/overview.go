package console

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"

	dto "github.com/prometheus/client_model/go"

	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/route"
)

type overview struct {
	Members []v1alpha1.ClusterMember
	Groups  []v1alpha1.RaftGroup
	Quota   int64
	// Compacted is the revision of the last compaction.
	Compacted int64
	State     state
	// Plane is the chosen control plane, if it has a quota or shares the store.
	Plane *planeRow
	// IsTenant is set if the user is no administrator, and Plane has a quota. The store's quota would then mislead.
	IsTenant bool
}

// Percent returns the percentage of the quota that is in use.
func (o overview) Percent() share { return percent(o.State.Bytes, o.Quota) }

// Cell returns one cell of the table of members, selected by member ID and column name.
func (o overview) Cell(id, column string) cell { return o.State.Members[id][column] }

func (c *console) overview(r *http.Request) (string, any, error) {
	o := overview{Quota: max(0, c.QuotaBytes), Compacted: c.Source.Compacted()}
	err := c.loadOverview(r, &o)
	return "Overview", o, err
}

// loadOverview fills o with the current state of the cluster.
func (c *console) loadOverview(r *http.Request, o *overview) error {
	var members v1alpha1.ClusterMemberList
	var groups v1alpha1.RaftGroupList
	if err := c.list(r, "clustermembers", &members); err != nil {
		return err
	}
	if err := c.list(r, "raftgroups", &groups); err != nil {
		return err
	}
	o.Members = members.Items
	o.Groups = groups.Items
	slices.SortStableFunc(o.Members, func(a, b v1alpha1.ClusterMember) int {
		return strings.Compare(a.Status.MemberName, b.Status.MemberName)
	})
	o.State = state{Revision: c.Source.Closed(), Bytes: c.Source.Bytes(), Groups: map[string]groupState{}}
	for _, g := range o.Groups {
		leader := cell{Text: "none", Level: checkup.Bad}
		if g.Status.Leader != "" {
			leader = cell{Text: memberName(o.Members, g.Status.Leader)}
		}
		o.State.Groups[g.Name] = groupState{Leader: leader, Behind: max(0, g.Status.CommitIndex-g.Status.AppliedIndex)}
	}
	cluster := c.Checkup(r.Context())
	o.State.Rehearsal = lastRehearsal(cluster, c.Clock.Now())
	o.State.Health = findings(cluster, users.Admin(callerOf(r)) == nil)
	o.State.Members = conditions(cluster)
	o.State.Backup = lastBackup(cluster, c.Clock.Now())
	for _, m := range o.Members {
		if cells := o.State.Members[m.Name]; cells != nil {
			cells["role"] = cell{Text: string(m.Status.Role)}
		}
	}
	return cmp.Or(c.loadPlane(r, o), c.measure(&o.State))
}

// loadPlane adds the size of the chosen control plane to o, and warns a tenant of its quota.
func (c *console) loadPlane(r *http.Request, o *overview) error {
	var list v1alpha1.ControlPlaneList
	err := c.list(r, "controlplanes", &list)
	for i := range list.Items {
		p := planeRow{list.Items[i].Status}
		if p.Prefix != string(c.prefix) || (!c.isShared && p.QuotaBytes == 0) {
			continue
		}
		o.Plane = &p
		o.State.PlaneQuota = "no quota"
		if p.QuotaBytes == 0 {
			break
		}
		o.State.PlaneQuota = fmt.Sprintf("%v of %s", p.Percent(), bytesize.Binary(p.QuotaBytes))
		o.IsTenant = users.Admin(callerOf(r)) != nil
		if full, isNearlyFull := checkup.TenantQuotaFinding(p.Prefix, p.Bytes, p.QuotaBytes); isNearlyFull && o.IsTenant {
			others := slices.DeleteFunc(o.State.Health, func(f finding) bool { return f.Level == "good" || f.Advice == adminOnlyAdvice })
			o.State.Health = append([]finding{{string(full.Level), full.Summary, full.Advice}}, others...)
		}
	}
	return err
}

// state holds the figures of the overview page.
type state struct {
	Health   []finding
	Revision int64
	Groups   map[string]groupState
	Bytes    int64
	// PlaneQuota describes overview.Plane.
	PlaneQuota string
	// Syncs counts the syncs of the log, and SyncSeconds is their total duration.
	Syncs       uint64
	SyncSeconds float64
	Waiting     int64 // number of waiting requests
	Watches     int64
	// Members holds the cells of the HTML table of members, indexed by member ID and then by column.
	Members   map[string]map[string]cell
	Backup    string
	Rehearsal string
	// Levels holds the priority levels of requests, indexed by name.
	Levels map[string]*level
}

// groupState is the state of a raft group.
type groupState struct {
	Leader cell
	Behind int64 // entries that this member has not applied yet
}

// level describes the current load of one priority level in admission control.
type level struct {
	Seats   float64 // the level's concurrency limit; see package admission
	Used    float64
	Waiting float64
	// TopResource is the name of the resource with the most waiting requests. It is empty if no request is waiting.
	TopResource string
	topWaiting  float64
}

func (s *state) level(m *dto.Metric) *level {
	name := checkup.Label(m, "priority_level")
	if s.Levels[name] == nil {
		s.Levels[name] = &level{}
	}
	return s.Levels[name]
}

// measure fills in the fields of s that come from this member's Prometheus metrics.
func (c *console) measure(s *state) error {
	families, err := c.shownMetrics.Gather()
	if err != nil && len(families) == 0 {
		return err
	}
	s.Levels = map[string]*level{}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			switch f.GetName() {
			case syncMetric:
				s.Syncs = m.GetHistogram().GetSampleCount()
				s.SyncSeconds = m.GetHistogram().GetSampleSum()
			case watchesMetric:
				s.Watches += int64(value(m))
			case seatsMetric:
				s.level(m).Seats = value(m)
			case usedMetric:
				s.level(m).Used += value(m)
			case waitingMetric:
				l := s.level(m)
				waiting := value(m)
				s.Waiting += int64(waiting)
				l.Waiting += waiting
				if waiting > l.topWaiting {
					l.topWaiting = waiting
					l.TopResource = route.KubectlName(checkup.Label(m, "resource"))
				}
			}
		}
	}
	return nil
}

func value(m *dto.Metric) float64 { return m.GetGauge().GetValue() + m.GetUntyped().GetValue() }
