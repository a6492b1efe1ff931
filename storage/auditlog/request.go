package auditlog

// Verb is the kind of a write request to kube-apiserver.
type Verb string

// The values of Verb. They are part of the file format.
const (
	Create Verb = "create"
	Update Verb = "update"
	// Delete is a delete request that has either removed the object, or only marked it as being deleted.
	Delete Verb = "delete"
	// Remove is a delete request that is known to have removed the object.
	Remove Verb = "remove"
	// Finalize is an update that removed the last finalizer, and thereby the object.
	Finalize Verb = "finalize"
)

// Request is a successful write request to kube-apiserver. The body is not stored, because it may be a Secret. The JSON
// encoding of Request is part of the file format.
type Request struct {
	// Key is the object's key, or the collection's prefix with a trailing slash.
	Key         string `json:"key"`
	Verb        Verb   `json:"verb"`
	Subresource string `json:"sub,omitempty"`
	// Start and End are in milliseconds since 1970, by kube-apiserver's clock.
	Start int64 `json:"start"`
	End   int64 `json:"end"`
	// Manager is the request's field manager. Selector is the label selector, if the request addresses a collection.
	Manager  string `json:"manager,omitempty"`
	Selector string `json:"selector,omitempty"`
	// Revision and UID identify the object in the response. They are zero if unknown.
	Revision int64  `json:"rev,omitempty"`
	UID      string `json:"uid,omitempty"`
	// Wrote is set if this request is known to have made the change at Revision. By contrast, a no-op update merely
	// reports the revision of someone else's earlier change.
	Wrote bool `json:"wrote,omitempty"`
	// HadBodies is set if the audit event included the request and response bodies.
	HadBodies bool `json:"bodies,omitempty"`

	User         string   `json:"user"`
	Groups       []string `json:"groups,omitempty"`
	Impersonator string   `json:"impersonator,omitempty"`
	Address      string   `json:"address,omitempty"`
	UserAgent    string   `json:"agent,omitempty"`
	AuditID      string   `json:"id,omitempty"`
}
