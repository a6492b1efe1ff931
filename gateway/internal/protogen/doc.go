// Command protogen generates the Go code of these gRPC services:
//   - the services that etcd keeps outside its API module: gateway/lockpb and gateway/electionpb
//   - Pebbledash's own services: gateway/migrationpb, gateway/backuppb, gateway/historypb, gateway/memberpb and gateway/searchpb
//
// Run it with:
//
//	cd gateway/internal/protogen && go run .
//
// protogen is a separate module, so that the product does not depend on protoc's plugins. Its go.mod pins their
// versions.
//
// protogen needs neither protoc nor copies of third-party .proto files. It takes the imported definitions from their
// compiled Go packages.
package main
