// Package console serves read-only pages for a browser. They show the condition of the members, the store's use
// of space, its objects, and their changes. The pages share the listener of the operators' API
// (gateway/operators), and load nothing from other sites. The pages get their data from that API, from the history,
// from gateway/objects/search and from gateway/operators/checkup.
//
// # Files
//
//	console.go        Config, routes, authentication, and the handler that renders a page
//	answer.go         the turn in which each answer is built, and its way to the reader
//	errors.go         errors, their HTTP statuses, and their texts on the error page and in forms
//	read.go           reads of keys, with permission checks
//	operators_api.go  lists from the operators' API
//	scope.go          the selection of keys on the History and Live pages, and the prefixes that a user may read
//	moment.go         moments and time zones in URL parameters, and the time of a revision
//	gaps.go           gaps in the history of a mirror or a migration
//	format.go         times, numbers, keys and values as text
//	command.go        suggested commands, quoted for a shell
//
//	overview.go       the overview page: raft groups and metrics
//	metrics.go        the few metrics that the overview gathers
//	members.go        the overview's table of members, checkup findings, and last backup
//	usage.go          the page of space usage by resource
//	keys.go           the page of keys and folders below a prefix
//	object.go         the page of one object or value, and the check for keys of Secrets
//	planes.go         the page of control planes, and the choice of one for the other pages
//	proxy.go          the local proxy of "pebbledash console"
//	find.go           the page of search results
//	changed.go        the History page: changes between two moments
//	actions.go        the History page's rows for deleted namespaces and definitions
//	versions.go       the page of one key's versions; the History page uses the same rows
//	diff.go           the page that compares two versions
//	live.go           the Live page: changes as they happen
//
// The templates, the style sheet and the browser script are in pages/. gateway/objects formats objects as text for
// diff.go, and gateway/historyclient parses moments.
//
// # Open pages
//
// Only the templates render. The script updates an open page by loading it again and copying the differences, and it takes
// the new rows of the Live page from the same template. So a figure in a template needs no code in the script.
//
// # Access
//
//  1. The console, like the operators' API, identifies a caller as one of the store's users. Every read of
//     keys checks that user's permissions (read.go).
//  2. If the store has no users and requires no certificates, only local requests are served. Their Host
//     header must be an IP address or localhost, because any other name may be a DNS rebinding attack.
//  3. Pages change nothing. Other sites can neither read them nor show them in a frame.
//  4. Values of Secrets are hidden until explicitly requested.
//  5. A mirror without a complete copy shows only the overview.
//  6. Keys and values are always escaped, so a browser never interprets them as HTML.
//
// # Large stores
//
// A page limits its reads by key count or by time, and shows a note if it stops early. The only exception is
// counting the objects of each resource, which has no limit and runs in the background.
//
// # Memory
//
// Every page is built in a turn (answer.go), so no number of requests fills the memory. Pages that read values share their
// turns with the operators' API, and searches with all other searches. The remaining pages have turns of their own, so that
// the overview works while memory is short.
// One page is bounded too: it decodes only with objects.DecodeLimited, and limits the bytes and lines that it shows.
package console
