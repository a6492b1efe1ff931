// Package jsonapi serves etcd's API as JSON below /v3/, over HTTP and WebSockets. As in etcd,
// grpc-gateway turns each request into a gRPC call. Package gateway serves that call within the process
// (gateway/internal/loopback).
//
// # Invariants
//
//  1. The user is identified only by a token. The client's certificate is never used for this.
//  2. The size of each message is limited. The length of a stream of messages is not.
//  3. A [Handler] is initialized lazily, on its first request.
//  4. Requests, errors and responses are those of protojson, except for spaces. The usual ones take a shorter way
//     (decode.go, encode.go).
//  5. A long message is read only once it has its memory, and an idle stream keeps none of it (body.go).
//
// A [Handler] may serve requests concurrently.
package jsonapi
