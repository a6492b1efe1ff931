// Package http2 checks gateway/internal/transport with h2spec and with gRPC's interoperability tests. It is a separate module,
// so that the server does not depend on those test suites.
package http2
