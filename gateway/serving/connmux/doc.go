// Package connmux lets gRPC and HTTP share the client ports, with or without TLS. It also limits the number of
// connections (pkg/entrance).
//
// The gRPC server is gateway/internal/transport. The HTTP server is net/http.
//
// The gRPC server accepts every connection, and calls a hook to do the handshake. [Mux] implements this hook
// (credentials.TransportCredentials). It does the TLS handshake, if any, and looks at the first bytes. As a rule, it
// returns HTTP/2 connections to the gRPC server, and passes all others to the HTTP server.
//
// Some clients, such as proxies, offer both HTTP/2 and HTTP/1.1 in the TLS handshake (ALPN). They get HTTP/2, and may
// mix gRPC calls with plain HTTP requests. The gRPC server serves both kinds.
//
// # Invariants
//
//  1. The first bytes after any TLS handshake decide the protocol. The Mux only peeks at these bytes,
//     so the server that gets the connection still reads them.
//  2. A connection counts against the limits until it is closed, whichever server has it.
//  3. With Config.IsSplit, the gRPC server gets no connection of a [Mux.HTTPOnlyListener], and the HTTP server gets no other.
//
// All methods of a Mux may be called concurrently.
package connmux
