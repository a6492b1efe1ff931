// Package rights checks from outside that nobody reads or stops what is not theirs. It has tests only.
//
// testdata/table.txt has the result of each route for each caller and object. The routes come from
// the running member, so a new route fails until it has a row. gateway/conformance/kube has the rows
// of callers behind kube-apiserver.
package rights
