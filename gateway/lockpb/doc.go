// Package lockpb is the Go code of etcd's Lock service (v3lockpb.Lock), which etcd keeps in its server module.
// gateway/internal/protogen generates all other files from lock.proto.
package lockpb

//go:generate go run -C ../internal/protogen .
