// Package backuppb defines the gRPC service pebbledash.backup.v1.Backup, which etcd does not have. gateway/internal/protogen
// generates the package's code from backup.proto. The service's client is gateway/backupclient.
package backuppb

//go:generate go run -C ../internal/protogen .
