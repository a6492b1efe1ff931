//go:build !go1.27

package operators

import "net/http"

// allowManyHeaders does nothing, because Go 1.26 does not count headers.
func allowManyHeaders(*http.Server) {}
