package v1alpha1

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// Fields that select versions of objects, with --field-selector.
const (
	// FieldResource is a resource, as deployments or widgets.example.com, and FieldObjectName the
	// name of one of its objects.
	FieldResource   = "resource"
	FieldObjectName = "objectName"
	// FieldFrom and FieldTo are moments: a revision, a time, or how long ago.
	FieldFrom = "from"
	FieldTo   = "to"
	// FieldChanged, if true, leaves out the objects that have not changed between the moments.
	FieldChanged = "changed"
	// FieldSearch is a query of "pebbledash find". The list then has the current versions that match,
	// without their objects, and Change names the matching field.
	FieldSearch = "search"
)

// BytesAnnotation has the size of the value of a version that a search has found.
const BytesAnnotation = "pebbledash.github.io/bytes"

// ObjectVersion is an object of Kubernetes as it was at a revision. Its name is the resource, the
// object's name and the revision, with colons between them. A user who may read the object may
// read its versions.
//
// +k8s:deepcopy-gen:interfaces=k8s.io/apimachinery/pkg/runtime.Object
type ObjectVersion struct {
	metav1.TypeMeta `json:",inline"`
	// +optional
	metav1.ObjectMeta `json:"metadata,omitempty"`

	// Resource is the object's, with its API group, as deployments.apps.
	Resource string `json:"resource"`
	// ObjectName is the name of the object.
	ObjectName string `json:"objectName"`
	// Revision is when the version was made: the resource version of the object.
	Revision int64 `json:"revision"`
	// Time is when the version was made, to a second. It is missing if that is unknown.
	// +optional
	Time *metav1.MicroTime `json:"time,omitempty"`
	// CreateRevision is the revision that created the object. It is 0 for a deletion.
	CreateRevision int64 `json:"createRevision,omitempty"`
	// Version is the number of writes to the object, its creation included. It is 0 for a
	// deletion.
	Version int64 `json:"version,omitempty"`
	// By are the field managers that made the version.
	// +listType=atomic
	By []string `json:"by,omitempty"`
	// Authors are the users who may have made the version, according to kube-apiserver's audit
	// events. If there are several, one of them made it.
	// +listType=atomic
	Authors []Author `json:"authors,omitempty"`
	// Change summarises the difference from the previous version.
	Change string `json:"change"`
	// Object is the object as it was. It is missing for a deletion.
	// +optional
	Object *runtime.RawExtension `json:"object,omitempty"`
	// Raw is the value in the store, if Object cannot show all of it, such as one that
	// kube-apiserver encrypted.
	// +optional
	Raw []byte `json:"raw,omitempty"`
}

// Author is a user of kube-apiserver, and the request that may have made a version. If several
// requests of the user fit the version, the fields in which they differ are missing.
type Author struct {
	// User is the name of the user.
	User string `json:"user"`
	// Groups are the user's groups.
	// +listType=atomic
	Groups []string `json:"groups,omitempty"`
	// Impersonator is the authenticated user, if it has impersonated User.
	Impersonator string `json:"impersonator,omitempty"`
	// Address is the peer of kube-apiserver's connection.
	Address string `json:"address,omitempty"`
	// UserAgent is the name that the client gave itself.
	UserAgent string `json:"userAgent,omitempty"`
	// AuditID identifies the request in kube-apiserver's audit log.
	AuditID string `json:"auditID,omitempty"`
	// Exact means that the response to the request names this version, or this deleted object.
	// Otherwise only the object, the verb, the field manager and the time fit.
	Exact bool `json:"exact,omitempty"`
}

// ObjectVersionList is a list of versions: by object, and of an object from the oldest to the
// newest.
//
// +k8s:deepcopy-gen:interfaces=k8s.io/apimachinery/pkg/runtime.Object
type ObjectVersionList struct {
	metav1.TypeMeta `json:",inline"`
	// +optional
	metav1.ListMeta `json:"metadata,omitempty"`

	// History is the part of the history that the list covers.
	History HistoryRange `json:"history"`
	// Items are the versions.
	Items []ObjectVersion `json:"items"`
}

// HistoryRange is a part of the history that a member has.
type HistoryRange struct {
	// From and To are the revisions of the moments that were asked for.
	From int64 `json:"from"`
	To   int64 `json:"to"`
	// Since is the revision at which the member's complete history begins, or 0 if nothing is
	// missing. SinceTime is its time.
	Since int64 `json:"since"`
	// +optional
	SinceTime *metav1.MicroTime `json:"sinceTime,omitempty"`
}
