// Command protogen generates the Go code of the services that etcd keeps outside its API module (gateway/lockpb
// and gateway/electionpb) and of Pebbledash's own services (gateway/migrationpb, gateway/backuppb,
// gateway/historypb and gateway/searchpb). It is a separate module whose go.mod pins the versions of protoc's
// plugins, so that the product does not depend on them:
//
//	cd gateway/protogen && go run .
//
// The imports of the .proto files come from the Go packages with the same content, so neither
// protoc nor copies of third-party files are needed.
package main
