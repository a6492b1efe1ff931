// Package authors uses kube-apiserver's audit events to find the users who made the changes in the history.
//
// [Webhook] receives the events, and reduces each successful write to an auditlog.Request (event.go). [Finder] compares
// a version of an object with the requests that were made for the same key at about the same time (match.go). It does
// so when the history is read, so events may arrive late, twice, or in any order.
//
// # Invariants
//
//  1. Only a verified client certificate with an allowed common name may send events.
//  2. From the bodies in an event, only an object's name, UID and resource version are kept. No part of
//     the bodies is logged or sent back.
//  3. If a request matches a change's key and time, its sender counts as an author, unless other evidence
//     rules the request out. So if two requests fit equally well, both senders are shown.
//  4. An author is marked as exact only if the response to the request names the version or the deleted
//     object. A patch may have had no effect, so it needs more evidence: the object's managed fields
//     must also show the request's field manager and time.
//
// A Webhook and a Finder may be used concurrently.
package authors
