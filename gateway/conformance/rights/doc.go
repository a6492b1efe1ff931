// Package rights checks from outside the server that a caller without permission can neither read data nor disrupt the
// server. It has only tests.
//
// testdata/table.txt lists the expected result of each route, for each caller and object. The test gets the routes from
// the running member, so it fails if a new route has no row in the table. The rows for callers that go through
// kube-apiserver are in gateway/conformance/kube.
package rights
