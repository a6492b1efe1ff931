package v1alpha1

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// What the versions of objects can be selected by, with --field-selector.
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
)

// ObjectVersion is an object of Kubernetes as it was at a revision. Its name is the resource, the
// object's name and the revision, with colons between them. Whoever may read the object may read
// its versions.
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
	// Time is about when that was. It is missing if nobody knows.
	// +optional
	Time *metav1.MicroTime `json:"time,omitempty"`
	// CreateRevision is the revision that created the object. It is 0 for a deletion.
	CreateRevision int64 `json:"createRevision,omitempty"`
	// Version is the number of changes since the object was created, and with that. It is 0 for
	// a deletion.
	Version int64 `json:"version,omitempty"`
	// By are the field managers that made the version.
	// +listType=atomic
	By []string `json:"by,omitempty"`
	// Change says in short what differs from the version before.
	Change string `json:"change"`
	// Object is the object as it was. It is missing for a deletion.
	// +optional
	Object *runtime.RawExtension `json:"object,omitempty"`
	// Raw is the value in the store, if Object cannot show all of it, such as one that
	// kube-apiserver encrypted.
	// +optional
	Raw []byte `json:"raw,omitempty"`
}

// ObjectVersionList is a list of versions: by object, and of an object from the oldest to the
// newest.
//
// +k8s:deepcopy-gen:interfaces=k8s.io/apimachinery/pkg/runtime.Object
type ObjectVersionList struct {
	metav1.TypeMeta `json:",inline"`
	// +optional
	metav1.ListMeta `json:"metadata,omitempty"`

	// History says what the versions are taken from.
	History HistoryRange `json:"history"`
	// Items are the versions.
	Items []ObjectVersion `json:"items"`
}

// HistoryRange is a part of the history that a member has.
type HistoryRange struct {
	// From and To are the revisions of the moments that were asked for.
	From int64 `json:"from"`
	To   int64 `json:"to"`
	// Since is the revision from which on the member that answers has everything, and SinceTime
	// about when it was made. 0 is the beginning.
	Since int64 `json:"since"`
	// +optional
	SinceTime *metav1.MicroTime `json:"sinceTime,omitempty"`
}
