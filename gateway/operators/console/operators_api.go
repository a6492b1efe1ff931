package console

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"

	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
)

// list fetches all objects of a resource from the operators' API, using the credentials of r.
func (c *console) list(r *http.Request, resource string, into any) error {
	req := r.Clone(r.Context())
	req.Method = http.MethodGet
	req.Body = http.NoBody
	req.URL.Path = "/apis/" + v1alpha1.GroupVersion.String() + "/" + resource
	req.URL.RawPath = ""
	req.URL.RawQuery = ""
	req.RequestURI = req.URL.Path
	req.Header.Set("Accept", "application/json")
	req.Header.Del("Accept-Encoding")
	a := &answer{header: http.Header{}, code: http.StatusOK}
	c.API.ServeHTTP(a, req)
	if a.code != http.StatusOK {
		return fmt.Errorf("cannot list resources: the API returned HTTP status %d", a.code)
	}
	return json.Unmarshal(slices.Concat(a.chunks...), into)
}
