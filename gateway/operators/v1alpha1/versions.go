package v1alpha1

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// These are the fields that --field-selector can use to select versions of objects.
const (
	// FieldResource selects a resource, such as deployments or widgets.example.com. FieldObjectName selects one of its
	// objects by name.
	FieldResource   = "resource"
	FieldObjectName = "objectName"
	// FieldFrom and FieldTo select a period. Each is a moment: a revision, a time, or a duration before now.
	FieldFrom = "from"
	FieldTo   = "to"
	// FieldChanged names a boolean field. If the selector sets it to true, the list leaves out the objects that have
	// not changed between FieldFrom and FieldTo.
	FieldChanged = "changed"
	// FieldWithheld asks for HistoryRange.Withheld instead of versions. Its value is WithheldExisting or WithheldAll.
	FieldWithheld = "withheld"
	// FieldSearch holds a query, as for "pebbledash find". If it is set, the list contains the current versions that
	// match the query. In each result, ObjectVersion.Object is empty, and ObjectVersion.Change shows what matched.
	FieldSearch = "search"
)

// These are the values of FieldWithheld.
const (
	// WithheldExisting considers the objects that existed at FieldFrom.
	WithheldExisting = "existing"
	// WithheldAll also considers those that were created later.
	WithheldAll = "all"
)

// BytesAnnotation is an annotation on each version that a search returns. It holds the size of the stored value.
const BytesAnnotation = "pebbledash.github.io/bytes"

// CauseMemberCorrupt is the cause in the 503 response of a member that has a CORRUPT alarm. kube-apiserver also
// returns 503 if it cannot reach a member. Clients use the cause to distinguish the two cases.
const CauseMemberCorrupt metav1.CauseType = "MemberCorrupt"

// ObjectVersion is a Kubernetes object as it was at a revision. Its name has three parts, separated by
// colons: the resource, the object's name and the revision. A user who may read the object may read its
// versions.
//
// +k8s:deepcopy-gen:interfaces=k8s.io/apimachinery/pkg/runtime.Object
type ObjectVersion struct {
	metav1.TypeMeta `json:",inline"`
	// +optional
	metav1.ObjectMeta `json:"metadata,omitempty"`

	// Resource is the object's resource and API group, such as deployments.apps.
	Resource string `json:"resource"`
	// ObjectName is the name of the object.
	ObjectName string `json:"objectName"`
	// Revision is the revision at which the version was written. It is the object's resource version.
	Revision int64 `json:"revision"`
	// Time is when the version was written, with a precision of one second. It is missing if the time is unknown.
	// +optional
	Time *metav1.MicroTime `json:"time,omitempty"`
	// CreateRevision is the revision that created the object. It is 0 for a deletion.
	CreateRevision int64 `json:"createRevision,omitempty"`
	// Version is the number of writes to the object, its creation included. It is 0 for a
	// deletion.
	Version int64 `json:"version,omitempty"`
	// By is the list of field managers that wrote this version.
	// +listType=atomic
	By []string `json:"by,omitempty"`
	// Authors are the users who may have made the version, according to kube-apiserver's audit
	// events. If several users are listed, one of them made the version, but it is not known which.
	// +listType=atomic
	Authors []Author `json:"authors,omitempty"`
	// Change summarises the difference from the previous version.
	Change string `json:"change"`
	// Object is the content of the object at this revision. It is missing for a deletion.
	// +optional
	Object *runtime.RawExtension `json:"object,omitempty"`
	// Raw is the value in the store. It is set only if Object cannot show the whole value, for example because
	// kube-apiserver has encrypted it.
	// +optional
	Raw []byte `json:"raw,omitempty"`
}

// Author is a Kubernetes user who may have written a version of an object. Its fields come from the audit event of the
// user's request. If several of the user's requests match the version, only the fields on which they agree are set.
type Author struct {
	// User is the name of the user.
	User string `json:"user"`
	// Groups are the user's groups.
	// +listType=atomic
	Groups []string `json:"groups,omitempty"`
	// Impersonator is the user who actually authenticated, if the request impersonated another user.
	Impersonator string `json:"impersonator,omitempty"`
	// Address is the IP address from which kube-apiserver received the request.
	Address string `json:"address,omitempty"`
	// UserAgent is the name that the client gave itself.
	UserAgent string `json:"userAgent,omitempty"`
	// AuditID identifies the request in kube-apiserver's audit log.
	AuditID string `json:"auditID,omitempty"`
	// Exact is true if kube-apiserver's response proves that this request made the change. If it is false, the request
	// is only a likely match, based on its object, verb, field manager and time.
	Exact bool `json:"exact,omitempty"`
}

// ObjectVersionList is a list of versions, grouped by object. The versions of each object are sorted from the oldest to
// the newest.
//
// +k8s:deepcopy-gen:interfaces=k8s.io/apimachinery/pkg/runtime.Object
type ObjectVersionList struct {
	metav1.TypeMeta `json:",inline"`
	// +optional
	metav1.ListMeta `json:"metadata,omitempty"`

	// History describes the period that the list covers.
	History HistoryRange `json:"history"`
	// Items are the versions.
	Items []ObjectVersion `json:"items"`
}

// HistoryRange describes the period that a query asked for. It also tells how far back the member has kept all
// versions.
type HistoryRange struct {
	// From and To are the start and the end of the requested period, as revisions.
	From int64 `json:"from"`
	To   int64 `json:"to"`
	// Since is the revision from which the member has kept all versions. It is 0 if the member has every version ever
	// written. SinceTime is the time of that revision.
	Since int64 `json:"since"`
	// +optional
	SinceTime *metav1.MicroTime `json:"sinceTime,omitempty"`
	// NotKept lists the resources for which the history is turned off, so their old versions may be missing. The entry
	// "*" means that the history is off by default. The list omits events and leases, whether or not their history is
	// kept, because they are short-lived.
	// +optional
	// +listType=set
	NotKept []string `json:"notKept,omitempty"`
	// Withheld lists the resources that the same request without the field selector "withheld" leaves out, because the user
	// lacks the right to list them. The entry "*" stands for unnamed resources.
	// +optional
	// +listType=set
	Withheld []string `json:"withheld,omitempty"`
	// EtcdPrefix is the prefix of the control plane to which the objects belong.
	// +optional
	EtcdPrefix string `json:"etcdPrefix,omitempty"`
	// Gaps lists all gaps in the member's history, oldest first. If there are any, Since is the end of the last one.
	// +optional
	// +listType=atomic
	Gaps []HistoryGap `json:"gaps,omitempty"`
	// Start is the revision from which the member has kept all versions, apart from the gaps. It applies only if there
	// are gaps.
	// +optional
	Start int64 `json:"start,omitempty"`
	// StartTime is the time of the revision Start.
	// +optional
	StartTime *metav1.MicroTime `json:"startTime,omitempty"`
	// Restricted means that Since is where the user's right begins. The member has older versions, but withholds them.
	// +optional
	Restricted bool `json:"restricted,omitempty"`
}

// HistoryGap is a period that a mirror or a migration has missed. Its changes are missing, or have a wrong revision or
// time.
type HistoryGap struct {
	// From is the last complete revision before the gap.
	From int64 `json:"from"`
	// To is the first complete revision after the gap.
	To int64 `json:"to"`
	// FromTime is when the revision From arrived.
	// +optional
	FromTime *metav1.MicroTime `json:"fromTime,omitempty"`
	// ToTime is when the revision To arrived. It is missing until the gap is filled.
	// +optional
	ToTime *metav1.MicroTime `json:"toTime,omitempty"`
}
