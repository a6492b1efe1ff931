// Package rights checks from outside that no caller can read or stop anything without permission. It has
// only tests.
//
// testdata/table.txt has the result of each route for each caller and object. The routes come from
// the running member, so a new route fails until it has a row. gateway/conformance/kube has the rows
// of callers behind kube-apiserver.
package rights
