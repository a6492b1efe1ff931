// Package rights tests a running server's access control. A caller without permission must be unable to read data or
// disrupt the server. The package has only tests.
//
// testdata/table.txt lists the response that each kind of caller must get from each HTTP path and gRPC method. The test
// asks the server for its paths and methods, and fails if one is missing from the table. Access through kube-apiserver
// is tested in cmd/pebbledash/e2e/kube.
package rights
