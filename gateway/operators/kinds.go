package operators

import (
	"context"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/pkg/terminal"
	"github.com/pebbledash/pebbledash/storage/member"
)

// kind describes one kind of object: its names, and the columns that kubectl shows for it.
type kind struct {
	singular, plural string
	shortNames       []string
	newObject        func() runtime.Object
	newList          func() runtime.Object
	columns          []metav1.TableColumnDefinition
	// cells returns an object's value for each column.
	cells func(object) []any
}

// New implements rest.Storage.
func (k *kind) New() runtime.Object { return k.newObject() }

// Destroy implements rest.Storage.
func (*kind) Destroy() {}

// NewList implements rest.Lister.
func (k *kind) NewList() runtime.Object { return k.newList() }

// GetSingularName implements rest.SingularNameProvider.
func (k *kind) GetSingularName() string { return k.singular }

// ShortNames implements rest.ShortNamesProvider.
func (k *kind) ShortNames() []string { return k.shortNames }

// ConvertToTable implements rest.TableConvertor.
func (k *kind) ConvertToTable(_ context.Context, in runtime.Object, options runtime.Object) (*metav1.Table, error) {
	table := &metav1.Table{}
	if o, ok := options.(*metav1.TableOptions); !ok || !o.NoHeaders {
		table.ColumnDefinitions = k.columns
	}
	row := func(o runtime.Object) error {
		if obj, ok := o.(object); ok {
			cells := k.cells(obj)
			for i, cell := range cells {
				if text, ok := cell.(string); ok {
					cells[i] = terminal.EscapeLine(text) // kubectl escapes only some control characters.
				}
			}
			table.Rows = append(table.Rows, metav1.TableRow{Cells: cells, Object: runtime.RawExtension{Object: o}})
		}
		return nil
	}
	if !meta.IsListType(in) {
		if o, err := meta.Accessor(in); err == nil {
			table.ResourceVersion = o.GetResourceVersion()
		}
		return table, row(in)
	}
	if m, err := meta.ListAccessor(in); err == nil {
		table.ResourceVersion = m.GetResourceVersion()
		table.Continue = m.GetContinue()
	}
	return table, meta.EachListItem(in, row)
}

func column(name, kind, description string) metav1.TableColumnDefinition {
	return metav1.TableColumnDefinition{Name: name, Type: kind, Description: description}
}

// wide returns a column that kubectl shows only with -o wide.
func wide(name, kind, description string) metav1.TableColumnDefinition {
	c := column(name, kind, description)
	c.Priority = 1
	return c
}

func nameColumn(description string) metav1.TableColumnDefinition {
	c := column("Name", "string", description)
	c.Format = "name"
	return c
}

func clusterMembers() kind {
	return kind{
		singular: "clustermember", plural: "clustermembers",
		newObject: func() runtime.Object { return &v1alpha1.ClusterMember{} },
		newList:   func() runtime.Object { return &v1alpha1.ClusterMemberList{} },
		columns: []metav1.TableColumnDefinition{
			nameColumn("The member's id."),
			column("Member", "string", "The member's name."),
			column("Role", "string", "Leader, Voter or Learner."),
			column("Connected", "boolean", "Whether the member that answered the request has a connection to the listed member."),
			column("Clients", "string", "The member's client URLs."),
			wide("Peers", "string", "The member's peer URLs."),
		},
		cells: func(o object) []any {
			m, _ := o.(*v1alpha1.ClusterMember)
			return []any{
				m.Name, m.Status.MemberName, string(m.Status.Role), m.Status.Connected,
				strings.Join(m.Status.ClientURLs, ","), strings.Join(m.Status.PeerURLs, ","),
			}
		},
	}
}

// memberLoader returns a function that lists the cluster's current members.
func memberLoader(source Source) func(context.Context) ([]object, error) {
	return func(context.Context) ([]object, error) {
		status := source.Status()
		var all []object
		for _, info := range source.Members() {
			m := &v1alpha1.ClusterMember{}
			m.Name = member.FormatID(info.ID)
			m.Status = v1alpha1.ClusterMemberStatus{
				MemberName: info.Name, Role: v1alpha1.RoleVoter,
				Connected: info.ID == status.MemberID || source.IsConnected(info.ID),
				PeerURLs:  info.PeerURLs, ClientURLs: info.ClientURLs,
			}
			switch {
			case info.IsLearner:
				m.Status.Role = v1alpha1.RoleLearner
			case info.ID == status.Leader:
				m.Status.Role = v1alpha1.RoleLeader
			}
			all = append(all, m)
		}
		return all, nil
	}
}

func raftGroups() kind {
	return kind{
		singular: "raftgroup", plural: "raftgroups",
		newObject: func() runtime.Object { return &v1alpha1.RaftGroup{} },
		newList:   func() runtime.Object { return &v1alpha1.RaftGroupList{} },
		columns: []metav1.TableColumnDefinition{
			nameColumn("The group's name."),
			column("Leader", "string", "The member that leads it."),
			column("Size", "string", "The size of its keys, values and their history."),
			column("Committed", "integer", "The last committed entry of its log."),
			column("Lag", "integer", "The number of committed entries that the responding member has not applied yet."),
			wide("Log", "integer", "The number of entries in the responding member's log."),
			wide("Term", "integer", "The raft term."),
		},
		cells: func(o object) []any {
			g, _ := o.(*v1alpha1.RaftGroup)
			s := &g.Status
			return []any{g.Name, s.Leader, bytesize.Kubernetes(s.Bytes), s.CommitIndex, max(0, s.CommitIndex-s.AppliedIndex), s.LogEntries, s.Term}
		},
	}
}

// groupLoader returns a function that lists the raft groups that source currently knows.
func groupLoader(source Source) func(context.Context) ([]object, error) {
	return func(context.Context) ([]object, error) {
		var all []object
		for _, s := range source.Groups() {
			g := &v1alpha1.RaftGroup{}
			g.Name = s.Name
			g.Status = v1alpha1.RaftGroupStatus{
				Term: int64(s.Term), CommitIndex: int64(s.Commit), AppliedIndex: int64(s.Applied),
				LogEntries: int64(s.LogEntries), Bytes: s.Bytes, Voters: ids(s.Voters), Learners: ids(s.Learners),
			}
			if s.Leader != 0 {
				g.Status.Leader = member.FormatID(s.Leader)
			}
			all = append(all, g)
		}
		return all, nil
	}
}

func ids(all []uint64) []string {
	var text []string
	for _, id := range all {
		text = append(text, member.FormatID(id))
	}
	return text
}

func storedResources() kind {
	return kind{
		singular: "storedresource", plural: "storedresources",
		newObject: func() runtime.Object { return &v1alpha1.StoredResource{} },
		newList:   func() runtime.Object { return &v1alpha1.StoredResourceList{} },
		columns: []metav1.TableColumnDefinition{
			nameColumn("The resource."),
			column("Group", "string", "The raft group that stores the resource's keys."),
			column("Keys", "integer", "The number of objects of this resource."),
			column("Size", "string", "The size of its objects."),
			column("History", "string", "The size of old versions, which compactions free."),
			column("Writes", "integer", "The number of changes since the last compaction."),
			column("No-Ops", "integer", "The number of writes that changed nothing."),
			wide("Largest Namespace", "string", "The namespace whose objects take the most space."),
			wide("Busiest Manager", "string", "The field manager with the most writes."),
		},
		cells: func(o object) []any {
			r, _ := o.(*v1alpha1.StoredResource)
			s := &r.Status
			return []any{
				r.Name, s.Group, s.Keys, bytesize.Kubernetes(s.Bytes), bytesize.Kubernetes(s.HistoryBytes), s.Writes, s.NoOpWrites,
				topShareName(s.Namespaces), topShareName(s.FieldManagers),
			}
		},
	}
}

func topShareName(shares []v1alpha1.Share) string {
	if len(shares) == 0 {
		return ""
	}
	return shares[0].Name
}

func objectVersions(now func() time.Time) kind {
	return kind{
		singular: "objectversion", plural: versionsResource, shortNames: []string{"ov"},
		newObject: func() runtime.Object { return &v1alpha1.ObjectVersion{} },
		newList:   func() runtime.Object { return &v1alpha1.ObjectVersionList{} },
		columns: []metav1.TableColumnDefinition{
			nameColumn("The resource, the object's name and the revision."),
			column("Age", "string", "How long ago the version was made."),
			column("By", "string", "The user who wrote this version, the user's groups and address, and the field manager."),
			column("Change", "string", "The difference from the previous version."),
			wide("Agent", "string", "The user agent of the request."),
			wide("Audit ID", "string", "The ID of the request in kube-apiserver's audit log."),
		},
		cells: func(o object) []any {
			v, _ := o.(*v1alpha1.ObjectVersion)
			age := "<unknown>"
			if v.Time != nil {
				age = duration.HumanDuration(now().Sub(v.Time.Time))
			}
			authors := v1alpha1.ToProto(v.Authors)
			return []any{v.Name, age, historyclient.Byline(authors, v.By), v.Change, historyclient.UserAgents(authors), historyclient.AuditIDs(authors)}
		},
	}
}
