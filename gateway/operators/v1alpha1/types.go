package v1alpha1

import metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

// ClusterMember is a member of the Pebbledash cluster. Its name is the member's id in
// hexadecimal digits, as etcdctl prints it.
//
// +k8s:deepcopy-gen:interfaces=k8s.io/apimachinery/pkg/runtime.Object
type ClusterMember struct {
	metav1.TypeMeta `json:",inline"`
	// +optional
	metav1.ObjectMeta `json:"metadata,omitempty"`

	// Status describes this member, as seen by the server that answered the request.
	Status ClusterMemberStatus `json:"status"`
}

// ClusterMemberStatus describes a member.
type ClusterMemberStatus struct {
	// MemberName is the member's --name. It is empty until the member has started once.
	MemberName string `json:"memberName"`
	// Role is the member's role in the raft group "core": Leader, Voter or Learner.
	Role MemberRole `json:"role"`
	// Connected is true for the answering member, and for the members that it is connected to.
	Connected bool `json:"connected"`
	// PeerURLs are the URLs at which the other members reach this member.
	// +listType=atomic
	PeerURLs []string `json:"peerURLs,omitempty"`
	// ClientURLs are the URLs at which clients reach this member.
	// +listType=atomic
	ClientURLs []string `json:"clientURLs,omitempty"`
}

// MemberRole is the role of a member in the cluster.
type MemberRole string

// These are the roles of a member. RoleLeader is the leader of the raft group "core", and evaluates all writes.
const (
	RoleLeader  MemberRole = "Leader"
	RoleVoter   MemberRole = "Voter"
	RoleLearner MemberRole = "Learner"
)

// ClusterMemberList is a list of members.
//
// +k8s:deepcopy-gen:interfaces=k8s.io/apimachinery/pkg/runtime.Object
type ClusterMemberList struct {
	metav1.TypeMeta `json:",inline"`
	// +optional
	metav1.ListMeta `json:"metadata,omitempty"`

	// Items are the members.
	Items []ClusterMember `json:"items"`
}

// RaftGroup is a group of keys that has a raft log of its own.
//
// +k8s:deepcopy-gen:interfaces=k8s.io/apimachinery/pkg/runtime.Object
type RaftGroup struct {
	metav1.TypeMeta `json:",inline"`
	// +optional
	metav1.ObjectMeta `json:"metadata,omitempty"`

	// Status describes the group as the answering member sees it.
	Status RaftGroupStatus `json:"status"`
}

// RaftGroupStatus describes a group.
type RaftGroupStatus struct {
	// Leader is the member that leads the group. It is empty while no leader is known.
	Leader string `json:"leader"`
	// Term is the group's raft term.
	Term int64 `json:"term"`
	// CommitIndex is the index of the last log entry that is committed.
	CommitIndex int64 `json:"commitIndex"`
	// AppliedIndex is the index of the last log entry that this member has applied.
	AppliedIndex int64 `json:"appliedIndex"`
	// LogEntries is how many entries this member keeps in the log.
	LogEntries int64 `json:"logEntries"`
	// Bytes is the uncompressed size of the group's keys and values, including old versions that are not yet compacted.
	// This size counts against the quotas.
	Bytes int64 `json:"bytes"`
	// Voters are the ids of the members that vote in the group.
	// +listType=atomic
	Voters []string `json:"voters,omitempty"`
	// Learners are the ids of the members that replicate the group but do not vote.
	// +listType=atomic
	Learners []string `json:"learners,omitempty"`
}

// RaftGroupList is a list of groups.
//
// +k8s:deepcopy-gen:interfaces=k8s.io/apimachinery/pkg/runtime.Object
type RaftGroupList struct {
	metav1.TypeMeta `json:",inline"`
	// +optional
	metav1.ListMeta `json:"metadata,omitempty"`

	// Items are the groups.
	Items []RaftGroup `json:"items"`
}

// StoredResource describes how a Kubernetes resource uses the store: the size of its objects, and the field managers
// that write them.
//
// +k8s:deepcopy-gen:interfaces=k8s.io/apimachinery/pkg/runtime.Object
type StoredResource struct {
	metav1.TypeMeta `json:",inline"`
	// +optional
	metav1.ObjectMeta `json:"metadata,omitempty"`

	// Status holds the resource's usage statistics. The member computes them on request by reading the store, and
	// caches them for some time. countedAt shows when they were computed.
	Status StoredResourceStatus `json:"status"`
}

// StoredResourceStatus holds a resource's usage statistics, such as the number and size of its objects.
type StoredResourceStatus struct {
	// Group is the raft group of the resource's keys.
	Group string `json:"group"`
	// Keys is the number of objects.
	Keys int64 `json:"keys"`
	// Bytes is the size of the objects, with their keys, before compression.
	Bytes int64 `json:"bytes"`
	// HistoryBytes is the size of the objects' old versions that have not been compacted yet.
	HistoryBytes int64 `json:"historyBytes"`
	// Writes is the number of changes since historySince.
	Writes int64 `json:"writes"`
	// NoOpWrites is the number of writes since historySince that left the value unchanged.
	NoOpWrites int64 `json:"noOpWrites"`
	// HistorySince is the first revision that Writes and NoOpWrites cover. It is the compacted revision plus one.
	HistorySince int64 `json:"historySince"`
	// CountedAt is the time at which these statistics were computed.
	CountedAt metav1.Time `json:"countedAt"`
	// Namespaces lists the namespaces whose objects take the most room, the largest first.
	// +listType=map
	// +listMapKey=name
	Namespaces []Share `json:"namespaces,omitempty"`
	// FieldManagers lists the field managers with the most writes since historySince, the busiest first.
	// +listType=map
	// +listMapKey=name
	FieldManagers []Share `json:"fieldManagers,omitempty"`
}

// Share holds a resource's usage statistics for one namespace or one field manager.
type Share struct {
	// Name is the name of the namespace or the field manager.
	Name string `json:"name"`
	// Keys is the number of objects.
	Keys int64 `json:"keys"`
	// Bytes is the total size of the objects.
	Bytes int64 `json:"bytes"`
	// Writes is the number of changes made in this namespace, or by this field manager, since the last compaction.
	Writes int64 `json:"writes"`
}

// StoredResourceList is a list of stored resources.
//
// +k8s:deepcopy-gen:interfaces=k8s.io/apimachinery/pkg/runtime.Object
type StoredResourceList struct {
	metav1.TypeMeta `json:",inline"`
	// +optional
	metav1.ListMeta `json:"metadata,omitempty"`

	// Items are the resources.
	Items []StoredResource `json:"items"`
}

// ControlPlane is a Kubernetes control plane that keeps its objects in the store. Its name is its prefix without the
// first slash, and with commas for the other slashes.
//
// +k8s:deepcopy-gen:interfaces=k8s.io/apimachinery/pkg/runtime.Object
type ControlPlane struct {
	metav1.TypeMeta `json:",inline"`
	// +optional
	metav1.ObjectMeta `json:"metadata,omitempty"`

	// Status holds the control plane's size and load.
	Status ControlPlaneStatus `json:"status"`
}

// ControlPlaneStatus holds the size and the load of a control plane. The counts begin at the start of the member that
// answers.
type ControlPlaneStatus struct {
	// Prefix is kube-apiserver's --etcd-prefix.
	Prefix string `json:"prefix"`
	// Routed is false if all keys are in the group core, although the store has other groups.
	Routed bool `json:"routed"`
	// Bytes is the size of all versions that no compaction has freed.
	Bytes int64 `json:"bytes"`
	// QuotaBytes is the limit for Bytes, or 0 if there is none.
	QuotaBytes int64 `json:"quotaBytes"`
	// Changes counts the puts and deletes in the whole cluster.
	Changes int64 `json:"changes"`
	// Requests counts the reads and writes that the member has received.
	Requests int64 `json:"requests"`
	// RequestsPerMinute is the recent growth of Requests.
	RequestsPerMinute int64 `json:"requestsPerMinute"`
	// Refused counts the writes that the member has refused because of the quota.
	Refused int64 `json:"refused"`
}

// ControlPlaneList is a list of control planes.
//
// +k8s:deepcopy-gen:interfaces=k8s.io/apimachinery/pkg/runtime.Object
type ControlPlaneList struct {
	metav1.TypeMeta `json:",inline"`
	// +optional
	metav1.ListMeta `json:"metadata,omitempty"`

	// Items are the control planes.
	Items []ControlPlane `json:"items"`
}
