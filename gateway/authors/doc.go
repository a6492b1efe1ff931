// Package authors uses kube-apiserver's audit events to find the users who made the changes in the history.
//
// [Webhook] receives the events, and reduces each successful write to an auditlog.Request (event.go). [Finder] compares
// a version of an object with the requests that were made for the same key at about the same time (match.go). This
// comparison happens only when the history is read, so events may arrive late, twice, or in any order.
//
// # Invariants
//
//  1. A client may send events only if its certificate is verified and has an allowed common name.
//  2. An event may contain request and response bodies. Only an object's name, UID and resource version
//     are kept from them. No part of a body is logged or sent back.
//  3. If a change has proven authors, only they are shown. Otherwise every user whose request could have made the
//     change is shown. If unreadable events could make that list incomplete, no author is shown.
//  4. An author is marked as exact (Author.Exact) only if kube-apiserver's response to the request identifies the new
//     version or the deleted object.
//  5. The author of a patch is normally marked as exact only if the object's managedFields also confirm the write.
//     The response alone is not enough, because a no-op patch returns a version that someone else wrote.
//
// A Webhook and a Finder may be used concurrently.
package authors
