// Package search finds current objects by kind, namespace, name, labels and text. It serves the console, the
// operators' API and "pebbledash find". There is no index: a search reads the keys in order, and reads a value
// only if the key alone does not decide the match, or if the response lists the object.
//
// # Queries
//
// A query is a list of terms, all of which must match. A term that contains spaces needs double quotes.
//
//	kind:deploy,sts   resources, named as for kubectl
//	namespace:shop    also ns:shop
//	name:web          a part of the name
//	label:tier!=db    a label selector; app=web needs no "label:"
//	deployments/web   short for kind:deployments name:web; also deployments/shop/web
//	nginx             text in the key or in the value; "a=b" in quotes is text, too
//
// Names and texts are matched without regard to ASCII case.
//
// # Files
//
//	search.go     the Searcher, its limits, and scans that skip hidden keys
//	finder.go     one running search, which lists, counts and measures the matches
//	query.go      parsing and formatting of queries
//	match.go      the test of one key and value against a query, and the exception for Secrets
//	explain.go    the field and the excerpt that show where a word matched
//	resources.go  the parts of a key, and the lookup of resources and namespaces by name
//
// # Invariants
//
//  1. A key must pass the caller's filter before its value is read. Keys that the filter hides do not affect
//     results, counts or errors.
//  2. Text is never matched against the value of a Secret, and no part of that value is returned except
//     the creation time.
//  3. A search waits at most maxWait, and runs at most maxDuration. Its memory does not grow with the store.
//  4. Searches use at most half of the processors (one, if there is only one). They yield to other requests.
//
// A [Searcher] may be used concurrently.
package search
