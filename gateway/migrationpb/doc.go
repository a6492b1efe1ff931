// Package migrationpb is the Go code of Pebbledash's Migration service, with which a running cluster takes over
// from another. gateway/protogen generates all other files from migration.proto.
package migrationpb

//go:generate go run -C ../protogen .
