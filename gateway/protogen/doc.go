// Command protogen makes the Go code of the services that etcd has in its server
// and not in its API module, gateway/lockpb and gateway/electionpb, and of our own,
// gateway/migrationpb, gateway/backuppb, gateway/historypb and gateway/searchpb. It is a
// module of its own, whose go.mod says which versions of protoc's plugins are
// run, so that the product needs none of them:
//
//	cd gateway/protogen && go run .
//
// The imports of the .proto files come from the Go packages with the same content, so neither
// protoc nor copies of third-party files are needed.
package main
