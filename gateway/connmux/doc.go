// Package connmux lets gRPC and HTTP share the client ports, with or without TLS. It also limits the number of
// connections (pkg/entrance).
//
// The gRPC server accepts every connection and asks its transport credentials for a handshake. The [Mux] acts as those
// credentials. It does the TLS handshake and reads the first bytes. If the connection is not HTTP/2, the Mux passes it
// to the HTTP server. Otherwise gRPC keeps the connection, and uses its own HTTP/2 transport on it, even over TLS.
//
// A client that offers both HTTP/2 and HTTP/1.1 may be curl, a gRPC client built on net/http, or a proxy that sends
// both gRPC calls and plain HTTP requests. Such a client gets HTTP/2, and gateway/transport serves both its gRPC calls
// and its HTTP requests. If grpc-go is used instead of gateway/transport, the connection goes to net/http, because
// grpc-go cannot serve HTTP requests. net/http then forwards the gRPC calls to grpc-go, as in etcd.
//
// # Invariants
//
//  1. The first bytes after any TLS handshake decide the protocol. The Mux only peeks at these bytes,
//     so the server that gets the connection still reads them.
//  2. A connection counts against the limits until it is closed, whichever server has it.
//
// All methods of a Mux may be called concurrently.
package connmux
