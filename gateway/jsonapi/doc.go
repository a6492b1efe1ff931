// Package jsonapi serves etcd's API as JSON below /v3/, over HTTP and WebSockets. As in etcd,
// grpc-gateway turns each request into a gRPC call. Package gateway serves that call over a connection
// in memory (gateway/loopback).
//
// # Invariants
//
//  1. Only a token identifies the user, never the client's certificate.
//  2. The size of each message is limited. The length of a stream of messages is not.
//  3. Nothing is set up before the first request.
//
// A [Handler] may serve requests concurrently.
package jsonapi
