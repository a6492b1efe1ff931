//go:build go1.27

package operators

import "net/http"

// allowManyHeaders limits headers only by their size. kube-apiserver sends one for each of a user's groups, and Go's default is 500.
func allowManyHeaders(s *http.Server) { s.MaxHeaderValueCount = s.MaxHeaderBytes }
