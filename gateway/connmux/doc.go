// Package connmux lets gRPC and HTTP share the client ports, with or without TLS. It also limits the number of
// connections (pkg/entrance).
//
// The gRPC server accepts every connection and asks its transport credentials for a handshake. The [Mux] acts as those
// credentials. It does the TLS handshake and reads the first bytes. If the connection is not HTTP/2, the Mux passes it
// to the HTTP server. Otherwise gRPC keeps the connection, and uses its own HTTP/2 transport on it, even over TLS.
//
// A client that offers both HTTP/2 and HTTP/1.1 may be curl, a gRPC client on net/http, or a proxy that sends both
// kinds of requests. Such a client gets HTTP/2, and gateway/transport serves both its gRPC calls and its HTTP requests.
// If the gRPC server is grpc-go, which cannot serve HTTP requests, the connection goes to net/http instead. net/http
// then forwards the gRPC calls, as in etcd.
//
// # Invariants
//
//  1. The first bytes inside TLS decide the protocol, and the server that gets the connection reads
//     them again.
//  2. A connection counts against the limits until it is closed, whichever server has it.
//
// All methods of a Mux may be called concurrently.
package connmux
