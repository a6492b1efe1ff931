// Package authors uses kube-apiserver's audit events to find the users who made the changes in the history.
//
// [Webhook] receives the events, and reduces each successful write to an auditlog.Request. [Finder] compares
// a version of an object with the requests that were made for the same key at about the same time. This
// comparison happens only when the history is read, so events may arrive late, twice, or in any order.
//
// # Files
//
//	webhook.go  the HTTP handler, which checks the client and decodes a list of events
//	shallow.go  a reader that blanks out deeply nested JSON
//	event.go    reduction of one audit event to the writes that it reports
//	finder.go   lookup of the requests near a change, and the list of their authors
//	change.go   change: how certain it is that a given request made a change
//
// # Invariants
//
//  1. A client may send events only if its certificate is verified and has an allowed common name.
//  2. An event may contain request and response bodies. From these bodies the package retains only an object's
//     name, UID and resource version. No part of a body is logged or sent back.
//  3. If a change has proven authors, only they are shown. Otherwise every user whose request could have made the
//     change is shown. If unreadable events could make that list incomplete, no author is shown.
//  4. An author is marked as exact (Author.Exact) only if kube-apiserver's response to the request identifies the new
//     version or the deleted object.
//  5. The author of a patch is normally marked as exact only if the object's managedFields also confirm the write.
//     The response alone is not enough, because a no-op patch returns a version that someone else wrote.
//
// # Limitations
//
//   - A request is not found if it ends more than two minutes after the change. By default, kube-apiserver ends
//     requests after one minute.
//   - An event does not say whether a patch changed anything. So if the true event is missing, another user of the same
//     tool who sent a patch without effect in the same second is shown as the probable author. The same holds for a
//     repeated scale or delete within two seconds.
//   - The address is the peer of kube-apiserver's connection. Behind a load balancer it is the balancer's.
//
// A Webhook and a Finder may be used concurrently.
package authors
