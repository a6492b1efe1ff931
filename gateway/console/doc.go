// Package console serves read-only pages for a browser: the condition of the members, what fills the
// store, its objects, and their changes. The pages share the listener of the operators' API
// (gateway/operators), and load nothing from elsewhere. They get their data from that API, from the
// history, from gateway/search and from gateway/checkup.
//
// # Access
//
//  1. A caller has the permissions of its user in the store, as with the operators' API. Every read of
//     keys checks them (read.go).
//  2. If the store has no users and requires no certificates, only local requests are served, and only
//     under an IP address or localhost. Any other host name may be DNS rebinding.
//  3. Pages change nothing. Other sites can neither read them nor show them in a frame.
//  4. Values of Secrets are hidden until the user asks for them.
//  5. Keys and values appear only as text.
//
// # Large stores
//
// A page limits its reads by key count or by time, and shows a note if it stops early. Only the count of the
// stored resources is unlimited; it runs in the background.
package console
