package transport

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"
)

// baseContentType is gRPC's content type. A subtype may follow after "+" or ";".
const baseContentType = "application/grpc"

// request is the parsed header list of a call. It is immutable, so calls with the same header fields share one request.
type request struct {
	fields []*field
	method *method
	tap    tap.Info
	// base carries the client's address, its TLS state and the request's metadata.
	base context.Context //nolint:containedctx // It is the parent of the calls' contexts.
	// contentType is the content type of the answer, and encoding is the request's grpc-encoding (its compression).
	contentType, encoding string
	// length is the content-length, or -1 if there is none.
	length int

	// malformed is set if the fields are not a valid request.
	malformed bool
	// httpStatus, if not zero, is the HTTP error for a request that is not proper gRPC.
	httpStatus int
	// refusal, if not nil, is the gRPC error that answers the request, for example for an unknown method.
	refusal *status.Status
	// http is set if the request is served as plain HTTP instead of gRPC.
	http bool
}

// A connection caches up to maxCachedRequests parsed header lists (see [request]). A header list larger than
// maxCachedBytes is not cached.
const (
	maxCachedRequests = 8
	maxCachedBytes    = 4 << 10
)

// requestOf returns the request for the most recently decoded header fields, from the cache if possible.
func (c *conn) requestOf() *request {
	fields := c.decoder.fields
	for i := range c.requestCache {
		if r := c.requestCache[i]; r != nil && slices.Equal(r.fields, fields) {
			// Move the entry one place toward the front of the cache, so that frequent requests are found first.
			if i > 0 {
				c.requestCache[i], c.requestCache[i-1] = c.requestCache[i-1], r
			}
			return r
		}
	}
	r := c.newRequest(slices.Clone(fields))
	size := 0
	for _, f := range fields {
		size += f.size()
	}
	if size <= maxCachedBytes {
		c.requestCache[len(c.requestCache)-1] = r
	}
	return r
}

func (c *conn) newRequest(fields []*field) *request {
	r := &request{fields: fields, length: -1}
	var seen [fieldBad + 1]*field
	md := make(metadata.MD, len(fields))
	for _, f := range fields {
		switch f.kind {
		case fieldBad:
			r.malformed = true
		case fieldMethod, fieldPath, fieldScheme, fieldAuthority:
			// Pseudo-headers must precede all other fields, and must not be repeated.
			if seen[f.kind] != nil || seen[fieldMetadata] != nil {
				r.malformed = true
			}
			seen[f.kind] = f
			if f.kind == fieldAuthority {
				md[f.name] = []string{f.value}
			}
			continue
		case fieldHost:
			if seen[fieldHost] != nil {
				r.malformed = true
			}
		case fieldLength:
			n, err := strconv.Atoi(f.value)
			if err != nil || n < 0 || (r.length >= 0 && r.length != n) {
				r.malformed = true
			}
			r.length = n
		case fieldContentType, fieldMetadata:
			value, err := decodeValue(f.name, f.value)
			if err != nil {
				r.refusal = status.Newf(codes.Internal, "malformed binary metadata %q in header %q: %v", f.value, f.name, err)
			}
			md[f.name] = append(md[f.name], value)
		case fieldEncoding:
			r.encoding = f.value
		case fieldTimeout, fieldReserved:
		}
		seen[f.kind] = f
		seen[fieldMetadata] = f
	}
	if seen[fieldMethod] == nil || seen[fieldScheme] == nil || seen[fieldPath] == nil || seen[fieldPath].value == "" {
		r.malformed = true
	}
	if r.malformed {
		return r
	}
	if seen[fieldAuthority] == nil && seen[fieldHost] != nil {
		md[":authority"] = []string{seen[fieldHost].value}
	}
	path := seen[fieldPath].value
	r.tap = tap.Info{FullMethodName: path, Header: md}
	r.base = metadata.NewIncomingContext(c.base, md)
	var ok bool
	r.contentType, ok = answerType(seen[fieldContentType])
	switch {
	case !ok && c.server.cfg.HTTP != nil:
		r.http = true
		r.refusal = nil
		r.base = c.base
	case !ok:
		r.httpStatus = http.StatusUnsupportedMediaType
	case seen[fieldMethod].value != http.MethodPost:
		r.httpStatus = http.StatusMethodNotAllowed
	case len(md[":authority"]) == 0:
		r.httpStatus = http.StatusBadRequest
	case r.refusal == nil:
		r.method, r.refusal = c.server.find(path)
	}
	return r
}

// answerType returns the content type with which to answer a request of content type f, or false if f is not gRPC.
func answerType(f *field) (string, bool) {
	if f == nil {
		return "", false
	}
	subtype, ok := strings.CutPrefix(f.value, baseContentType)
	if !ok || (subtype != "" && subtype[0] != '+' && subtype[0] != ';') {
		return "", false
	}
	if len(subtype) <= 1 {
		return baseContentType, true
	}
	return baseContentType + "+" + subtype[1:], true
}
