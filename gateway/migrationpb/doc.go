// Package migrationpb is the Go code of Pebbledash's Migration service, which moves data into a running cluster.
// gateway/internal/protogen generates all other files from migration.proto. The service's client is gateway/migrate.
package migrationpb

//go:generate go run -C ../internal/protogen .
