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
//  3. A request's sender counts as an author if the key and time match, and nothing rules the request out. So if two
//     requests fit equally well, both senders are shown. If relevant requests cannot be read, only proven authors are
//     shown.
//  4. Author.Exact marks a strong match. It is set only if the response to the request identifies the new version or
//     the deleted object.
//  5. A patch that changes nothing returns the existing version, which another request wrote. So a patch needs more
//     evidence to be Exact: normally, the object's managedFields must show the patch's field manager and time.
//
// A Webhook and a Finder may be used concurrently.
package authors
